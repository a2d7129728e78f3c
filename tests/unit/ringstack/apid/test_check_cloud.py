"""Consistency checks on real services: injected faults are detected and repaired."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import sqlalchemy as sa

from blockd.db import attachments, volumes
from computed.contract import RUNNING
from computed.db import servers
from computed.tables import provider
from core.auth.service_token import daemon_of
from core.http.server import Request, Response
from core.rpc.service_server import CALLER
from core.sql import rows
from core.sql.database import Connection
from ringstack.apid.check.checker import Checker
from ringstack.apid.check.messages import RepairRequest, RepairResult
from ringstack.apid.check.repair import Services
from tests.support.services.compute_harness import IMAGE, ComputeHarness
from volume.contract import BLOCK_STORAGE, IMAGES

GIB = 1 << 30


def checker_of(harness: ComputeHarness) -> Checker:
    return Checker(Services(harness.service, harness.volumes.service, harness.images.library))


def difference_codes(harness: ComputeHarness) -> list[str]:
    """Refresh the host reports, run one check and return the sorted difference codes."""
    for name in harness.agents:
        harness.report(name)
    result = harness.run(checker_of(harness).check())
    assert not result.notes
    return sorted(difference.code for difference in result.differences)


def repair(harness: ComputeHarness, *remove: str) -> RepairResult:
    """Repair all detected differences and run the resulting jobs."""
    checker = checker_of(harness)
    request = RepairRequest(harness.run(checker.check()).differences, remove)
    result: RepairResult = harness.run(checker.repair(request))
    harness.run_until_idle()
    assert not result.failed
    return result


def change_database(harness: ComputeHarness, act: Callable[[Connection], Awaitable[Any]]) -> None:
    harness.volumes.transact(act)


def populate_cloud(harness: ComputeHarness) -> str:
    """Create a server with an attached, snapshotted volume, and also a deleted server."""
    deleted_id, name = harness.boot()["id"], harness.boot()["id"]
    assert harness.call("DELETE", f"/servers/{deleted_id}").status == 204
    volume = harness.volumes.add(size_gb=3)
    body = {"volumeAttachment": {"volumeId": volume.id}}
    assert harness.call("POST", f"/servers/{name}/os-volume_attachments", body).status == 200
    harness.run_until_idle()
    harness.volumes.transact(
        lambda db: harness.volumes.api.snapshot_create(db, harness.volumes.demo, volume.id, "s")
    )
    harness.run_until_idle()
    return str(name)


def test_injected_inconsistencies_are_detected_and_repaired(harness: ComputeHarness) -> None:
    """Normal use leaves no difference; leftovers, wrong totals and wrong states are fixed."""
    name = populate_cloud(harness)
    assert difference_codes(harness) == []
    (deleted_id,) = [row["id"] for row in harness.volumes.rows(servers.TABLE) if row["deleted_us"]]
    counted = harness.run(checker_of(harness).check()).looked["servers"]
    assert counted == len(harness.volumes.rows(servers.TABLE)) - 1
    volume, port = (
        harness.volumes.add(),
        harness.networks.add(device_id=deleted_id, device_owner="compute:nova"),
    )
    nic = next(row for row in harness.volumes.rows(servers.NICS) if row["server_id"] == name)

    async def apart(db: Connection) -> None:
        row = await volumes.get(db, volume.id)
        await attachments.reserve(db, harness.volumes.service, row, instance_id=deleted_id)
        await rows.update_where(db, provider.inventory, {"used": 7}, sa.true())
        await rows.update(db, servers.NICS, nic["id"], {"addresses": []})

    change_database(harness, apart)
    assert set(difference_codes(harness)) == {
        "attachment-of-deleted-server",
        "interface-addresses",
        "port-of-deleted-server",
        "usage-mismatch",
    }
    repair(harness)
    assert difference_codes(harness) == []
    assert harness.volumes.all_volumes[volume.id].status == "available"
    assert harness.networks.ports[port.id].device_id == ""
    assert harness.status(name) == "ACTIVE"


def test_unknown_data_and_guests_are_removed_only_by_id(harness: ComputeHarness) -> None:
    """After a database restore, ring data and guests without rows may be the only copies."""
    name = harness.boot()["id"]
    block, images = (
        harness.volumes.engine.for_service(service) for service in (BLOCK_STORAGE, IMAGES)
    )
    harness.run(block.create("lost", GIB))
    harness.run(images.create("image-lost", GIB))
    host = harness.fakes[harness.show(name)["OS-EXT-SRV-ATTR:host"]]
    host.machines["stranger"] = host.machines[name]
    expected = ["guest-unknown", "orphaned-image-data", "orphaned-volume-data"]
    assert difference_codes(harness) == expected
    assert repair(harness).mended == ()
    assert difference_codes(harness) == expected
    assert len(repair(harness, "lost", "image-lost", "stranger").mended) == 3
    assert difference_codes(harness) == []
    assert list(host.machines) == [name]
    assert host.machines[name].power == RUNNING


def test_lost_data_is_reported_but_not_repaired(harness: ComputeHarness) -> None:
    """The data cannot be recovered, and its row is the only remaining record of it."""
    volume = harness.volumes.add()
    harness.run(harness.volumes.engine.delete(volume.id))
    assert difference_codes(harness) == ["volume-without-data"]
    assert repair(harness).mended == ()
    assert volume.id in harness.volumes.all_volumes
    assert IMAGE in harness.images.all_images


@pytest.mark.parametrize(("node", "status"), [("", 200), ("node2", 403), (None, 403)])
def test_only_the_local_operator_may_run_checks(
    harness: ComputeHarness, node: str | None, status: int
) -> None:
    """Requests on the local socket succeed, but not those from other nodes or over HTTP."""

    async def others(request: Request) -> Response:
        raise AssertionError(request.path)

    request = Request("GET", "/check", "", {})
    if node is not None:
        request.context[CALLER] = daemon_of(node)
    assert harness.run(checker_of(harness).wrap(others)(request)).status == status
