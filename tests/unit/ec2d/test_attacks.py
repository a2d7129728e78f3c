"""Requests that try to lose data, evade a check, or use unbounded resources."""

from __future__ import annotations

from authd.identity_api import IdentityAPI
from tests.support.orchestration_harness import OrchestrationHarness

NEUTRON, SERVERS = "/network/v2.0", "/compute/v2.1/servers"


def test_a_deleted_image_owner_has_no_account_number(identity: OrchestrationHarness) -> None:
    assert identity.authority is not None
    assert identity.run(IdentityAPI(identity.authority).account_number_of("gone")) == ""
