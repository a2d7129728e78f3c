"""Tests that unavailable services are retried until the stack's timeout."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.orchestration_harness import OrchestrationHarness, resource, template_of
from tests.unit.stackd.failing_service import FailingService


def test_stack_waits_out_a_half_hour_service_outage(
    site: OrchestrationHarness,
) -> None:
    """This holds for both creation and deletion."""
    real, unavailable = site.apps["/volume"], FailingService("/volume", 503)
    body: Any = {"template": template_of(disk=resource("OS::Cinder::Volume", size=1))}
    for status in ("CREATE", "DELETE"):
        site.service.apps.add(unavailable)  # type: ignore[arg-type]
        if status == "CREATE":
            site.stack("POST", "/stacks", {"stack_name": "one", **body})
        else:
            site.stack("DELETE", site.path())
        for _ in range(6):
            site.look()
            site.env.advance(300)
        assert site.row()["status"] == "IN_PROGRESS"
        site.service.apps.add(real)
        assert site.made()["stack_status"] == f"{status}_COMPLETE"


@pytest.mark.parametrize("status", [503, 409])
def test_timed_out_operation_fails_and_can_be_retried(
    site: OrchestrationHarness, status: int
) -> None:
    """The failure reason includes the service's error message."""
    real = site.apps["/volume"]
    site.make(template_of(disk=resource("OS::Cinder::Volume", size=1)), timeout_mins=5)
    site.service.apps.add(FailingService("/volume", status))  # type: ignore[arg-type]
    assert site.delete() == "DELETE_FAILED"
    assert "come back later" in site.show_stack()["stack_status_reason"]
    site.service.apps.add(real)
    assert site.delete() == "DELETE_COMPLETE"
