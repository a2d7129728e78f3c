"""Absence is no order: a host's network agent takes away what it is told to, whatever the database knows."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from pathlib import Path

import msgspec
import sqlalchemy as sa

from core.sql import rows
from core.sql.rows import Row
from networkd.agent.state_file import Memory
from networkd.contract import HostState
from networkd.plan.host_config import HostConfig
from networkd.plan.state import plan
from networkd.tables import host as tables
from networkd.tables import metadata
from tests.support.network_harness import Item, NetworkHarness
from tests.support.network_ports import do

GROUND = HostConfig("rs-00000000", tunnel_address="192.0.2.1")


def copied(site: NetworkHarness) -> dict[str, list[Row]]:
    """All rows, as a backup of the database holds them."""

    async def read() -> dict[str, list[Row]]:
        async with site.database.read() as db:
            every = metadata.sorted_tables
            return {table.name: await rows.fetch_all(db, sa.select(table)) for table in every}

    found: dict[str, list[Row]] = site.run(read())
    return found


def put_back(site: NetworkHarness, copy: dict[str, list[Row]]) -> None:
    async def write() -> None:
        async with site.database.write() as db:
            for table in reversed(metadata.sorted_tables):
                await db.execute(sa.delete(table))
            for table in metadata.sorted_tables:
                await rows.insert_all(db, table, copy[table.name])

    site.run(write())


def guest(site: NetworkHarness, network: Item, host: str = "node1") -> str:
    """A port that a guest of a host has."""
    bound = {"binding:host_id": host, "device_owner": "compute:nova", "device_id": "server"}
    return str(site.make("port", who="admin", network_id=network["id"], **bound)["id"])


class Agent:
    """What the agent of a host makes of what it is told; each look is a new process."""

    def __init__(self, site: NetworkHarness, directory: Path, host: str = "node1") -> None:
        self._site = site
        self._path = directory / f"{host}.json"
        self._host = host

    def look(self) -> HostState:
        memory = Memory(self._path)
        state = memory.complete(self._site.state(self._host))
        ports, routers = (sorted(plan(state, GROUND).ports), [one.id for one in state.routers])
        kept = msgspec.to_builtins(memory.kept)
        done = {"version": state.version, "ports": ports, "routers": routers, "kept": kept}
        self._site.report(self._host, **done)
        return state

    def has(self, *things: str) -> set[str]:
        """Those of these that it has: taps by what is planned, routers by their namespaces."""
        made = plan(self.look(), GROUND)
        return set(things) & {*made.ports, *made.routers}


def test_an_older_database_takes_no_guest_off_its_network(
    site: NetworkHarness, tmp_path: Path
) -> None:
    """Ports, networks and routers made since the copy stay, with their rules and DHCP; what the copy knows still obeys."""
    agent = Agent(site, tmp_path)
    site.host("node1")
    known, _ = site.network("10.0.0.0/24")
    old = guest(site, known)
    agent.look()
    copy = copied(site)
    beside = guest(site, known)
    network, subnet = site.network("10.1.0.0/24")
    alone = guest(site, network)
    router = site.router(subnet)["id"]
    every = {old, beside, alone, router}
    assert agent.has(*every) == every
    before = plan(agent.look(), GROUND)
    put_back(site, copy)
    assert agent.has(*every) == every
    after = plan(agent.look(), GROUND)
    for name in (network["id"], known["id"]):
        assert after.services[name].files["hosts"] == before.services[name].files["hosts"]
    assert after.spaces.keys() == before.spaces.keys()
    site.call("DELETE", f"/ports/{old}", who="admin")
    assert agent.has(*every) == every - {old}


def test_what_a_kept_guest_uses_is_nobody_else_s(site: NetworkHarness, tmp_path: Path) -> None:
    """Its address, its network's number, and the way to it; until an operator has it removed."""
    agent = Agent(site, tmp_path)
    site.host("node1")
    site.host("node2")
    known, _ = site.network(enable_dhcp=False)
    guest(site, known, "node2")
    copy = copied(site)
    port = guest(site, known)
    address = site.show("port", port)["fixed_ips"][0]["ip_address"]
    younger, _ = site.network("10.1.0.0/24")
    assert agent.has(port, guest(site, younger))
    number = site.show("network", younger["id"])["provider:segmentation_id"]
    put_back(site, copy)
    agent.look()
    made = [site.make("port", network_id=known["id"]) for _ in range(3)]
    assert address not in {one["fixed_ips"][0]["ip_address"] for one in made}
    fresh = site.make("network", name="fresh")["id"]
    assert site.show("network", fresh)["provider:segmentation_id"] != number
    assert site.state("node2").networks[0].peers == ("192.0.2.5",)
    do(site, lambda api, db, _: api.remove_kept(db, "node1", port))
    assert not agent.has(port)
    agent.look()
    wanted = {"network_id": known["id"], "fixed_ips": [{"ip_address": address}]}
    assert site.call("POST", "/ports", {"port": wanted}).status == 201


def told(site: NetworkHarness, host: str) -> set[str]:
    return {row["thing_id"] for row in copied(site)[tables.told.name] if row["host"] == host}


def ids(found: Iterable[str] | None) -> list[str]:
    assert found is not None
    return list(found)


def test_what_is_to_go_is_named_until_it_has_gone(site: NetworkHarness, tmp_path: Path) -> None:
    """Deleted, or elsewhere by now; a host that was away finds the order when it is back."""
    agent, other = Agent(site, tmp_path), Agent(site, tmp_path, "node2")
    site.host("node1")
    site.host("node2")
    network, _ = site.network()
    port, moved, stays = (guest(site, network) for _ in range(3))
    assert agent.has(port, moved, stays) == {port, moved, stays}
    site.call("DELETE", f"/ports/{port}", who="admin")
    site.update("port", moved, who="admin", **{"binding:host_id": "node2"})
    assert sorted(ids(site.state("node1").gone)) == sorted([port, moved])
    assert told(site, "node1") == {port, moved, stays}
    assert agent.has(port, moved, stays) == {stays}
    assert other.has(port, moved, stays) == {moved}
    assert told(site, "node1") == {stays}
    assert ids(site.state("node1").gone) == []


def test_a_report_in_the_moment_of_telling_forgets_nothing(
    site: NetworkHarness, tmp_path: Path
) -> None:
    """A host that has done the version before does not lack what it is only about to hear of."""
    site.host("node1")
    network, _ = site.network()
    guest(site, network)
    before = Agent(site, tmp_path).look().version
    guest(site, network)

    async def telling() -> frozenset[str] | None:
        async with site.database.write():  # the state is known, and waits to be written down
            hearing = asyncio.create_task(site.acall("GET", "//host/node1", who="cloud:service"))
            while not site.database._writing._waiting:
                await asyncio.sleep(0)
            last = site.service.told.last("node1", before)
        await hearing
        return last

    assert site.run(telling()) is None


def test_what_is_elsewhere_by_an_older_database_goes(site: NetworkHarness, tmp_path: Path) -> None:
    """A port that had moved is where the copy says, and nowhere else: nobody has its address twice."""
    agent, other = Agent(site, tmp_path), Agent(site, tmp_path, "node2")
    site.host("node1")
    site.host("node2")
    network, _ = site.network()
    port = guest(site, network, "node2")
    assert other.has(port)
    copy = copied(site)
    site.update("port", port, who="admin", **{"binding:host_id": "node1"})
    assert agent.has(port)
    assert not other.has(port)
    put_back(site, copy)
    agent.look()
    assert other.has(port)
    assert not agent.has(port)
