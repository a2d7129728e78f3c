"""The life-cycle test must use every service."""

from __future__ import annotations

from ringstack.apid.services import SERVICES
from tests.lifecycle.workloads.table import UNLISTED_SERVICES, WORKLOADS


def test_every_service_has_a_workload() -> None:
    services = {*(service.name for service in SERVICES), *UNLISTED_SERVICES}
    assert set(WORKLOADS) == services, "Edit the table in tests/lifecycle/workloads/table.py."
