"""Tests of policy override files."""

from __future__ import annotations

import os
from pathlib import Path

from core.auth.identity import Identity
from core.auth.policy import Policy, Rule

ADMIN = Identity(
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


def test_http_policy_rule_always_denies(tmp_path: Path) -> None:
    """The `http:` rules of oslo.policy would delay every request.

    They deny access without contacting a server.
    """
    overrides = tmp_path / "policy.yaml"
    overrides.write_text("asked: http://127.0.0.1:9/%(name)s\nplain: role:admin\n")
    policy = Policy([Rule("asked", "role:admin"), Rule("plain", "!")], overrides)
    assert policy.allows("plain", ADMIN, {"name": "x"})
    assert not policy.allows("asked", ADMIN, {"name": "x"})


def test_changed_policy_file_applies_immediately(tmp_path: Path) -> None:
    """This includes a file with an older mtime, as from a backup, and a deleted file."""
    overrides = tmp_path / "policy.yaml"
    policy = Policy([Rule("plain", "role:admin")], overrides)
    assert policy.allows("plain", ADMIN, {})
    overrides.write_text("plain: '!'\n")
    assert not policy.allows("plain", ADMIN, {})
    overrides.write_text("plain: '@'\n")
    os.utime(overrides, (1, 1))
    assert policy.allows("plain", ADMIN, {})
    overrides.write_text("plain: '!'\n")
    assert not policy.allows("plain", ADMIN, {})
    overrides.unlink()
    assert policy.allows("plain", ADMIN, {})
