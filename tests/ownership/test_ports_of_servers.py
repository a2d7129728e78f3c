"""Ownership of ports and addresses, which Compute and Networking keep consistent.

The two services share a transaction.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from core.sql.database import Connection
from networkd.contract import HostReport
from networkd.hostsync.hosts import build_snapshot, record
from tests.support.services.compute_harness import ComputeHarness

NETWORKING = "/network/v2.0"


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[ComputeHarness]:
    """Yield a compute harness with the real network service and in-memory hosts."""
    harness = ComputeHarness(tmp_path)
    yield harness
    harness.close()


def addresses(server: dict[str, Any]) -> list[str]:
    """Return the addresses of all interfaces of a server."""
    return [entry["addr"] for entries in server["addresses"].values() for entry in entries]


def test_deleting_port_removes_server_interface(harness: ComputeHarness) -> None:
    """Another server can reuse the address, and the first can still be unshelved."""
    first = harness.boot()
    (address,) = addresses(first)
    (port_id,) = harness.networks.ports
    assert harness.call("DELETE", f"/ports/{port_id}", prefix=NETWORKING).status == 204
    harness.run_until_idle()
    assert addresses(harness.show(first["id"])) == []
    second = harness.boot(networks=[{"port": harness.networks.add(address=address).id}])
    assert addresses(second) == [address]
    assert harness.act(first["id"], "shelve").status == 202
    assert harness.act(first["id"], "unshelve").status == 202
    assert harness.status(first["id"]) == "ACTIVE"


def test_port_belongs_to_only_one_server(harness: ComputeHarness) -> None:
    """A second server is rejected immediately, and the first keeps the port."""
    port = harness.networks.add()
    networks = [{"port": port.id}]
    first = harness.begin(networks=networks)
    server = {"name": "two", "flavorRef": "1", "imageRef": harness.show(first)["image"]["id"]}
    rejected = harness.call("POST", "/servers", {"server": {**server, "networks": networks}})
    assert rejected.status == 409, rejected
    harness.run_until_idle()
    assert harness.status(first) == "ACTIVE"
    assert harness.networks.ports[port.id].device_id == first


def test_address_is_not_reused_while_guest_may_still_run(
    harness: ComputeHarness,
) -> None:
    """The server is deleted while its host is unreachable.

    The address becomes free once the host reports the new state.
    """
    first = harness.boot()
    host, networks = first["OS-EXT-SRV-ATTR:host"], harness.networks

    async def report(db: Connection) -> None:
        """Fetch the host's desired state and report it as applied."""
        snapshot = await build_snapshot(db, networks.service, host)
        networks.service.sent_versions.record(snapshot.state, snapshot.number)
        await record(db, networks.service, host, HostReport(snapshot.state.version))

    networks.transact(report)
    harness.apis[host].down = True
    harness.env.advance(60)
    assert harness.call("DELETE", f"/servers/{first['id']}").status == 204

    with harness.fast_forward(first["id"]):
        harness.run_until_idle()
    assert harness.status(first["id"]) == "gone"
    ((_, address),) = networks.add().addresses
    assert [address] != addresses(first)
    networks.transact(report)
    ((_, address),) = networks.add().addresses
    assert [address] == addresses(first)


@pytest.mark.parametrize("cut_off", [True, False])
def test_user_port_address_stays_reserved_while_guest_may_run(
    harness: ComputeHarness, *, cut_off: bool
) -> None:
    """The server is deleted and then its port, as Terraform and Heat do.

    The address is free immediately if the host has reported that the guest is gone.
    """
    networks, port = harness.networks, harness.networks.add()
    first = harness.boot(networks=[{"port": port.id}])
    host = first["OS-EXT-SRV-ATTR:host"]
    networks.transact(lambda db: record(db, networks.service, host, HostReport("")))
    harness.apis[host].down = cut_off
    assert harness.call("DELETE", f"/servers/{first['id']}").status == 204
    with harness.fast_forward(first["id"]) if cut_off else nullcontext():
        harness.run_until_idle()
    assert harness.status(first["id"]) == "gone"
    assert harness.call("DELETE", f"/ports/{port.id}", prefix=NETWORKING).status == 204
    assert (networks.add().addresses != port.addresses) == cut_off
