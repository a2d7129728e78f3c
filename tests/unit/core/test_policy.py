"""Policies: what their file may say."""

from __future__ import annotations

import os
from pathlib import Path

from core.auth.identity import Identity
from core.auth.policy import Policy, Rule

SOMEBODY = Identity(
    user_id="u" * 32,
    user_name="somebody",
    user_domain_id="default",
    project_id="p" * 32,
    project_name="demo",
    project_domain_id="default",
    roles=("admin",),
    methods=("password",),
    issued_us=0,
    expires_us=1,
    audit_ids=("a",),
)


def test_a_rule_that_asks_another_server_refuses(tmp_path: Path) -> None:
    """oslo.policy has `http:` rules, which would hold up every request: here nobody is asked, and nobody may."""
    overrides = tmp_path / "policy.yaml"
    overrides.write_text("asked: http://127.0.0.1:9/%(name)s\nplain: role:admin\n")
    policy = Policy([Rule("asked", "role:admin"), Rule("plain", "!")], overrides)
    assert policy.allows("plain", SOMEBODY, {"name": "x"})
    assert not policy.allows("asked", SOMEBODY, {"name": "x"})


def test_a_changed_file_counts_at_once(tmp_path: Path) -> None:
    """Also when it is older than the last one, as from a backup, and when it is gone."""
    overrides = tmp_path / "policy.yaml"
    policy = Policy([Rule("plain", "role:admin")], overrides)
    assert policy.allows("plain", SOMEBODY, {})
    overrides.write_text("plain: '!'\n")
    assert not policy.allows("plain", SOMEBODY, {})
    overrides.write_text("plain: '@'\n")
    os.utime(overrides, (1, 1))
    assert policy.allows("plain", SOMEBODY, {})
    overrides.write_text("plain: '!'\n")
    assert not policy.allows("plain", SOMEBODY, {})
    overrides.unlink()
    assert policy.allows("plain", SOMEBODY, {})
