"""Tests for quotas: defaults, updates, usage and access."""

from __future__ import annotations

import pytest

from networkd.db.quotas import DEFAULTS
from tests.support.services.network_harness import NetworkHarness

PROJECT_ID = "d" * 32


def test_limits_are_defaults_until_changed(harness: NetworkHarness) -> None:
    """Deleting the quota restores the defaults."""
    path = f"/quotas/{PROJECT_ID}"
    assert harness.admin("GET", path).body["quota"] == DEFAULTS
    changed = harness.admin("PUT", path, {"quota": {"network": 1}}).body["quota"]
    assert changed == {**DEFAULTS, "network": 1}
    harness.create("network")
    reply = harness.call("POST", "/networks", {"network": {}})
    assert reply.body["NeutronError"]["type"] == "OverQuota"
    assert reply.status == 409
    assert harness.admin("GET", "/quotas").body["quotas"][0]["project_id"] == PROJECT_ID
    assert harness.admin("DELETE", path).status == 204
    assert harness.admin("DELETE", path).status == 404
    assert harness.admin("GET", path).body["quota"] == DEFAULTS


def test_usage_reflects_existing_resources(harness: NetworkHarness) -> None:
    """Usage is counted on demand and never stored."""
    harness.network()
    details = harness.admin("GET", f"/quotas/{PROJECT_ID}/details").body["quota"]
    assert details["subnet"] == {"limit": 100, "used": 1, "reserved": 0}
    low = {"quota": {"subnet": 0, "check_limit": True}}
    assert harness.admin("PUT", f"/quotas/{PROJECT_ID}", low).status == 400


@pytest.mark.parametrize(
    "quota", [{"network": "x"}, {"network": -2}, {"magic": 1}, {"network": True}, 7]
)
def test_invalid_limits_return_400(shared_harness: NetworkHarness, quota: object) -> None:
    assert shared_harness.admin("PUT", f"/quotas/{PROJECT_ID}", {"quota": quota}).status == 400


def test_members_can_read_their_own_project_limits(shared_harness: NetworkHarness) -> None:
    """Ordinary users need this for `openstack quota show`."""
    for path in ("", "/default", "/details"):
        assert shared_harness.call("GET", f"/quotas/{PROJECT_ID}{path}").status == 200
        assert shared_harness.call("GET", f"/quotas/{PROJECT_ID}{path}", who="other").status == 403


def test_members_cannot_change_quotas_or_read_other_projects(
    shared_harness: NetworkHarness,
) -> None:
    assert shared_harness.call("PUT", f"/quotas/{PROJECT_ID}", {"quota": {}}).status == 403
    assert shared_harness.call("GET", f"/quotas/{'e' * 32}").status == 403
