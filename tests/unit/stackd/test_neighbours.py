"""Other services that do not answer are waited for, as long as the stack's time allows."""

from __future__ import annotations

from typing import Any

import pytest

from core.http.message import Request, Response
from tests.support.orchestration_harness import OrchestrationHarness, resource, template_of

BODY = b'{"message": "come back later"}'


class Away:
    """A service that says the same to everybody."""

    def __init__(self, prefix: str, status: int) -> None:
        self.prefix, self._status = prefix, status

    async def handle(self, request: Request) -> Response:
        """Not now."""
        del request
        return Response(self._status, [("Content-Type", "application/json")], BODY)


def test_a_service_that_is_away_for_half_an_hour_costs_half_an_hour(
    site: OrchestrationHarness,
) -> None:
    """While a stack is made, and while it is removed."""
    real, away = site.apps["/volume"], Away("/volume", 503)
    asked: Any = {"template": template_of(disk=resource("OS::Cinder::Volume", size=1))}
    for status in ("CREATE", "DELETE"):
        site.service.apps.add(away)  # type: ignore[arg-type]
        if status == "CREATE":
            site.stack("POST", "/stacks", {"stack_name": "one", **asked})
        else:
            site.stack("DELETE", site.path())
        for _ in range(6):
            site.look()
            site.env.advance(300)
        assert site.row()["status"] == "IN_PROGRESS"
        site.service.apps.add(real)
        assert site.made()["stack_status"] == f"{status}_COMPLETE"


@pytest.mark.parametrize("status", [503, 409])
def test_what_takes_too_long_fails_and_can_be_tried_again(
    site: OrchestrationHarness, status: int
) -> None:
    """With the service's own words."""
    real = site.apps["/volume"]
    site.make(template_of(disk=resource("OS::Cinder::Volume", size=1)), timeout_mins=5)
    site.service.apps.add(Away("/volume", status))  # type: ignore[arg-type]
    assert site.delete() == "DELETE_FAILED"
    assert "come back later" in site.seen_stack()["stack_status_reason"]
    site.service.apps.add(real)
    assert site.delete() == "DELETE_COMPLETE"
