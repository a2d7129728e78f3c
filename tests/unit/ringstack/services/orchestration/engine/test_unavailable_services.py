"""Tests that unavailable services are retried until the stack's timeout."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of
from tests.unit.ringstack.services.orchestration.failing_service import FailingService


def test_stack_waits_out_a_half_hour_service_outage(
    harness: OrchestrationHarness,
) -> None:
    """This holds for both creation and deletion."""
    real, unavailable = harness.apps["/volume"], FailingService("/volume", 503)
    body: Any = {"template": template_of(disk=resource("OS::Cinder::Volume", size=1))}
    for status in ("CREATE", "DELETE"):
        harness.service.apps.add(unavailable)  # type: ignore[arg-type]
        if status == "CREATE":
            harness.stack("POST", "/stacks", {"stack_name": "one", **body})
        else:
            harness.stack("DELETE", harness.path())
        for _ in range(6):
            harness.reconcile()
            harness.env.advance(300)
        assert harness.row()["status"] == "IN_PROGRESS"
        harness.service.apps.add(real)
        assert harness.wait_for_stack()["stack_status"] == f"{status}_COMPLETE"


@pytest.mark.parametrize("status", [503, 409])
def test_timed_out_operation_fails_and_can_be_retried(
    harness: OrchestrationHarness, status: int
) -> None:
    """The failure reason includes the service's error message."""
    real = harness.apps["/volume"]
    harness.create(template_of(disk=resource("OS::Cinder::Volume", size=1)), timeout_mins=5)
    harness.service.apps.add(FailingService("/volume", status))  # type: ignore[arg-type]
    assert harness.delete() == "DELETE_FAILED"
    assert "come back later" in harness.show_stack()["stack_status_reason"]
    harness.service.apps.add(real)
    assert harness.delete() == "DELETE_COMPLETE"
