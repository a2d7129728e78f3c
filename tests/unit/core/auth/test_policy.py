"""Tests of policy override files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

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


def test_override_of_a_former_rule_name_still_applies(tmp_path: Path) -> None:
    """An override of the new name takes precedence."""
    overrides = tmp_path / "policy.yaml"
    overrides.write_text("old: '!'\n")
    policy = Policy([Rule("new", "role:admin", former_name="old")], overrides)
    assert not policy.allows("new", ADMIN, {})
    overrides.write_text("old: '!'\nnew: role:admin\n")
    assert policy.allows("new", ADMIN, {})
    overrides.unlink()
    assert policy.allows("new", ADMIN, {})


def test_override_without_effect_is_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A rule that only helps to define other rules is not reported."""
    overrides = tmp_path / "policy.yaml"
    overrides.write_text("misspelled: '!'\nhelper: role:admin\nshow: (rule:helper)\n")
    Policy([Rule("show", "!")], overrides)
    assert caplog.messages == [f"{overrides}: the rule misspelled is unknown and has no effect"]
