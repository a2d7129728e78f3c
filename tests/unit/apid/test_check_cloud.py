"""Consistency checks on real services: injected faults are detected and repaired."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import sqlalchemy as sa

from apid.check.checker import Checker
from apid.check.messages import RepairRequest, RepairResult
from apid.check.repair import Services
from blockd.db import attachments, volumes
from computed.contract import RUNNING
from computed.db import servers
from computed.tables import provider
from core.auth.service_token import daemon_of
from core.http.server import Request, Response
from core.rpc.service_server import CALLER
from core.sql import rows
from core.sql.database import Connection
from tests.support.compute_harness import IMAGE, ComputeHarness
from volume.contract import BLOCK_STORAGE, IMAGES

GIB = 1 << 30


def checker_of(site: ComputeHarness) -> Checker:
    return Checker(Services(site.service, site.volumes.service, site.images.library))


def difference_codes(site: ComputeHarness) -> list[str]:
    """Refresh the host reports, run one check and return the sorted difference codes."""
    for name in site.agents:
        site.report(name)
    result = site.run(checker_of(site).check())
    assert not result.notes
    return sorted(difference.code for difference in result.differences)


def repair(site: ComputeHarness, *remove: str) -> RepairResult:
    """Repair all detected differences and run the resulting jobs."""
    checker = checker_of(site)
    request = RepairRequest(site.run(checker.check()).differences, remove)
    result: RepairResult = site.run(checker.repair(request))
    site.run_until_idle()
    assert not result.failed
    return result


def change_database(site: ComputeHarness, act: Callable[[Connection], Awaitable[Any]]) -> None:
    site.volumes.do(act)


def populate_cloud(site: ComputeHarness) -> str:
    """Create a server with an attached, snapshotted volume, and also a deleted server."""
    deleted_id, name = site.boot()["id"], site.boot()["id"]
    assert site.call("DELETE", f"/servers/{deleted_id}").status == 204
    volume = site.volumes.add(size_gb=3)
    body = {"volumeAttachment": {"volumeId": volume.id}}
    assert site.call("POST", f"/servers/{name}/os-volume_attachments", body).status == 200
    site.run_until_idle()
    site.volumes.do(
        lambda db: site.volumes.api.snapshot_create(db, site.volumes.demo, volume.id, "s")
    )
    site.run_until_idle()
    return str(name)


def test_injected_inconsistencies_are_detected_and_repaired(site: ComputeHarness) -> None:
    """Normal use leaves no difference; leftovers, wrong totals and wrong states are fixed."""
    name = populate_cloud(site)
    assert difference_codes(site) == []
    (deleted_id,) = [row["id"] for row in site.volumes.rows(servers.TABLE) if row["deleted_us"]]
    counted = site.run(checker_of(site).check()).looked["servers"]
    assert counted == len(site.volumes.rows(servers.TABLE)) - 1
    volume, port = (
        site.volumes.add(),
        site.networks.add(device_id=deleted_id, device_owner="compute:nova"),
    )
    nic = next(row for row in site.volumes.rows(servers.NICS) if row["server_id"] == name)

    async def apart(db: Connection) -> None:
        row = await volumes.get(db, volume.id)
        await attachments.reserve(db, site.volumes.service, row, instance_id=deleted_id)
        await rows.update_where(db, provider.inventory, {"used": 7}, sa.true())
        await rows.update(db, servers.NICS, nic["id"], {"addresses": []})

    change_database(site, apart)
    assert set(difference_codes(site)) == {
        "attachment-of-deleted-server",
        "interface-addresses",
        "port-of-deleted-server",
        "usage-mismatch",
    }
    repair(site)
    assert difference_codes(site) == []
    assert site.volumes.all_volumes[volume.id].status == "available"
    assert site.networks.ports[port.id].device_id == ""
    assert site.status(name) == "ACTIVE"


def test_unknown_data_and_guests_are_removed_only_by_id(site: ComputeHarness) -> None:
    """After a database restore, ring data and guests without rows may be the only copies."""
    name = site.boot()["id"]
    block, images = (
        site.volumes.engine.for_service(service) for service in (BLOCK_STORAGE, IMAGES)
    )
    site.run(block.create("lost", GIB))
    site.run(images.create("image-lost", GIB))
    host = site.fakes[site.show(name)["OS-EXT-SRV-ATTR:host"]]
    host.machines["stranger"] = host.machines[name]
    expected = ["guest-unknown", "orphaned-image-data", "orphaned-volume-data"]
    assert difference_codes(site) == expected
    assert repair(site).mended == ()
    assert difference_codes(site) == expected
    assert len(repair(site, "lost", "image-lost", "stranger").mended) == 3
    assert difference_codes(site) == []
    assert list(host.machines) == [name]
    assert host.machines[name].power == RUNNING


def test_lost_data_is_reported_but_not_repaired(site: ComputeHarness) -> None:
    """The data cannot be recovered, and its row is the only remaining record of it."""
    volume = site.volumes.add()
    site.run(site.volumes.engine.delete(volume.id))
    assert difference_codes(site) == ["volume-without-data"]
    assert repair(site).mended == ()
    assert volume.id in site.volumes.all_volumes
    assert IMAGE in site.images.all_images


@pytest.mark.parametrize(("node", "status"), [("", 200), ("node2", 403), (None, 403)])
def test_only_the_local_operator_may_run_checks(
    site: ComputeHarness, node: str | None, status: int
) -> None:
    """Requests on the local socket succeed, but not those from other nodes or over HTTP."""

    async def others(request: Request) -> Response:
        raise AssertionError(request.path)

    request = Request("GET", "/check", "", {})
    if node is not None:
        request.context[CALLER] = daemon_of(node)
    assert site.run(checker_of(site).wrap(others)(request)).status == status
