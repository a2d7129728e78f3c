"""Who has a port and its address: servers and networks share a transaction, so both say the same."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from core.sql.database import Connection
from networkd.contract import HostReport
from networkd.hostsync.hosts import look, record
from tests.support.compute_harness import ComputeHarness

NETWORKING = "/network/v2.0"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[ComputeHarness]:
    """Compute on real networks, with hosts in memory."""
    made = ComputeHarness(tmp_path)
    yield made
    made.close()


def addresses(server: dict[str, Any]) -> list[str]:
    """Of all its interfaces."""
    return [one["addr"] for held in server["addresses"].values() for one in held]


def test_a_port_deleted_under_a_server_takes_the_interface_along(site: ComputeHarness) -> None:
    """The next server may have the address, and the first one can still be shelved and come back."""
    first = site.boot()
    (address,) = addresses(first)
    (port_id,) = site.networks.ports
    assert site.call("DELETE", f"/ports/{port_id}", prefix=NETWORKING).status == 204
    site.settle()
    assert addresses(site.show(first["id"])) == []
    second = site.boot(networks=[{"port": site.networks.add(address=address).id}])
    assert addresses(second) == [address]
    assert site.act(first["id"], "shelve").status == 202
    assert site.act(first["id"], "unshelve").status == 202
    assert site.status(first["id"]) == "ACTIVE"


def test_a_port_is_one_server_s(site: ComputeHarness) -> None:
    """The second one that asks for it is refused at once, and its end does not take the port from the first."""
    port = site.networks.add()
    wanted = [{"port": port.id}]
    first = site.begin(networks=wanted)
    server = {"name": "two", "flavorRef": "1", "imageRef": site.show(first)["image"]["id"]}
    refused = site.call("POST", "/servers", {"server": {**server, "networks": wanted}})
    assert refused.status == 409, refused
    site.settle()
    assert site.status(first) == "ACTIVE"
    assert site.networks.ports[port.id].device_id == first


def test_the_address_of_a_machine_that_may_still_run_is_given_to_nobody(
    site: ComputeHarness,
) -> None:
    """Its server is deleted while the host is cut off; once the host has heard of it, the address is free."""
    first = site.boot()
    host, networks = first["OS-EXT-SRV-ATTR:host"], site.networks

    async def report(db: Connection) -> None:
        """The host does what it should by now, and says so."""
        found = await look(db, networks.service, host)
        networks.service.told.remember(found.state, found.number)
        await record(db, networks.service, host, HostReport(found.state.version))

    networks.do(report)
    site.apis[host].down = True
    site.env.advance(60)
    assert site.call("DELETE", f"/servers/{first['id']}").status == 204

    with site.hurry(first["id"]):
        site.settle()
    assert site.status(first["id"]) == "gone"
    ((_, address),) = networks.add().addresses
    assert [address] != addresses(first)
    networks.do(report)
    ((_, address),) = networks.add().addresses
    assert [address] == addresses(first)


@pytest.mark.parametrize("cut_off", [True, False])
def test_the_address_of_a_users_port_outlives_it_while_the_machine_may_run(
    site: ComputeHarness, *, cut_off: bool
) -> None:
    """The server is deleted, then its port, as Terraform and Heat do. A host that has said that the machine is gone is not waited for."""
    networks, port = site.networks, site.networks.add()
    first = site.boot(networks=[{"port": port.id}])
    host = first["OS-EXT-SRV-ATTR:host"]
    networks.do(lambda db: record(db, networks.service, host, HostReport("")))
    site.apis[host].down = cut_off
    assert site.call("DELETE", f"/servers/{first['id']}").status == 204
    with site.hurry(first["id"]) if cut_off else nullcontext():
        site.settle()
    assert site.status(first["id"]) == "gone"
    assert site.call("DELETE", f"/ports/{port.id}", prefix=NETWORKING).status == 204
    assert (networks.add().addresses != port.addresses) == cut_off
