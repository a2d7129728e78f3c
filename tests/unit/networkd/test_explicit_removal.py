"""Tests that a network agent removes resources only when explicitly instructed to.

A resource that is merely missing from the database stays on the host.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from pathlib import Path

import msgspec
import sqlalchemy as sa

from core.json_types import JsonObject
from core.sql import rows
from networkd.agent.state_file import StateFile
from networkd.contract import HostReport, HostState
from networkd.hostsync import hosts
from networkd.plan.host_config import HostConfig
from networkd.plan.state import plan
from networkd.tables import host as tables
from networkd.tables import metadata
from tests.support.network_harness import Item, NetworkHarness
from tests.support.network_ports import in_transaction

HOST_CONFIG = HostConfig("rs-00000000", tunnel_address="192.0.2.1")


def back_up_database(site: NetworkHarness) -> dict[str, list[JsonObject]]:
    """Return all rows of all tables, like a database backup."""

    async def read() -> dict[str, list[JsonObject]]:
        async with site.database.read() as db:
            all_tables = metadata.sorted_tables
            return {table.name: await rows.fetch_all(db, sa.select(table)) for table in all_tables}

    backup: dict[str, list[JsonObject]] = site.run(read())
    return backup


def restore_database(site: NetworkHarness, copy: dict[str, list[JsonObject]]) -> None:
    async def write() -> None:
        async with site.database.write() as db:
            for table in reversed(metadata.sorted_tables):
                await db.execute(sa.delete(table))
            for table in metadata.sorted_tables:
                await rows.insert_all(db, table, copy[table.name])

    site.run(write())


def create_guest_port(site: NetworkHarness, network: Item, host: str = "node1") -> str:
    """Create a guest port bound to a host and return its ID."""
    bound = {"binding:host_id": host, "device_owner": "compute:nova", "device_id": "server"}
    return str(site.make("port", who="admin", network_id=network["id"], **bound)["id"])


class Agent:
    """A simulated network agent that starts as a new process for every poll."""

    def __init__(self, site: NetworkHarness, directory: Path, host: str = "node1") -> None:
        self._site = site
        self._path = directory / f"{host}.json"
        self._host = host

    def look(self) -> HostState:
        state_file = StateFile(self._path)
        state = state_file.merge_retained(self._site.state(self._host))
        ports, routers = (
            sorted(plan(state, HOST_CONFIG).ports),
            [router.id for router in state.routers],
        )
        retained = msgspec.to_builtins(state_file.retained)
        report = {"version": state.version, "ports": ports, "routers": routers, "kept": retained}
        self._site.report(self._host, **report)
        return state

    def has(self, *resource_ids: str) -> set[str]:
        """Return the given IDs that the agent's plan contains as taps or router namespaces."""
        host_plan = plan(self.look(), HOST_CONFIG)
        return set(resource_ids) & {*host_plan.ports, *host_plan.routers}


def test_database_restore_disconnects_no_guest(site: NetworkHarness, tmp_path: Path) -> None:
    """Ports, networks and routers newer than the backup keep their rules and DHCP.

    Resources that the backup contains can still be deleted.
    """
    agent = Agent(site, tmp_path)
    site.host("node1")
    old_network, _ = site.network("10.0.0.0/24")
    old = create_guest_port(site, old_network)
    agent.look()
    copy = back_up_database(site)
    on_old_network = create_guest_port(site, old_network)
    network, subnet = site.network("10.1.0.0/24")
    on_new_network = create_guest_port(site, network)
    router = site.router(subnet)["id"]
    all_ids = {old, on_old_network, on_new_network, router}
    assert agent.has(*all_ids) == all_ids
    before = plan(agent.look(), HOST_CONFIG)
    restore_database(site, copy)
    assert agent.has(*all_ids) == all_ids
    after = plan(agent.look(), HOST_CONFIG)
    for name in (network["id"], old_network["id"]):
        assert after.services[name].files["hosts"] == before.services[name].files["hosts"]
    assert after.spaces.keys() == before.spaces.keys()
    site.call("DELETE", f"/ports/{old}", who="admin")
    assert agent.has(*all_ids) == all_ids - {old}


def test_resources_of_retained_guest_are_not_reallocated(
    site: NetworkHarness, tmp_path: Path
) -> None:
    """Its address, segmentation ID and tunnel stay until an operator removes the port."""
    agent = Agent(site, tmp_path)
    site.host("node1")
    site.host("node2")
    old_network, _ = site.network(enable_dhcp=False)
    create_guest_port(site, old_network, "node2")
    copy = back_up_database(site)
    port = create_guest_port(site, old_network)
    address = site.show("port", port)["fixed_ips"][0]["ip_address"]
    new_network, _ = site.network("10.1.0.0/24")
    assert agent.has(port, create_guest_port(site, new_network))
    segmentation_id = site.show("network", new_network["id"])["provider:segmentation_id"]
    restore_database(site, copy)
    agent.look()
    new_ports = [site.make("port", network_id=old_network["id"]) for _ in range(3)]
    assert address not in {new_port["fixed_ips"][0]["ip_address"] for new_port in new_ports}
    fresh = site.make("network", name="fresh")["id"]
    assert site.show("network", fresh)["provider:segmentation_id"] != segmentation_id
    assert site.state("node2").networks[0].peers == ("192.0.2.5",)
    in_transaction(site, lambda api, db, _: api.remove_retained(db, "node1", port))
    assert not agent.has(port)
    agent.look()
    port_body = {"network_id": old_network["id"], "fixed_ips": [{"ip_address": address}]}
    assert site.call("POST", "/ports", {"port": port_body}).status == 201


def test_repeated_report_of_retained_port_wakes_no_host(site: NetworkHarness) -> None:
    """A heartbeat adds no change, but still quarantines an address that has become free."""
    site.host("node1")
    network, subnet = site.network(enable_dhcp=False)
    port = site.make("port", network_id=network["id"])
    address = port["fixed_ips"][0]["ip_address"]
    retained = {
        "network_id": network["id"],
        "number": 1001,
        "owner": "compute:nova",
        "device_id": "server",
        "addresses": [{"subnet_id": subnet["id"], "address": address}],
    }
    body = {"version": "1", "tunnel_address": "192.0.2.5", "kept": {"retained-port": retained}}
    site.report("node1", **body)
    site.call("DELETE", f"/ports/{port['id']}", who="admin")
    changes = back_up_database(site)[tables.change.name]

    async def store_heartbeat() -> bool:
        report = msgspec.convert(body, HostReport)
        async with site.database.write() as db:
            await hosts.record(db, site.service, "node1", report)
            return await hosts.must_store_report(db, site.service, "node1", report)

    assert not site.run(store_heartbeat())
    assert back_up_database(site)[tables.change.name] == changes
    assert site.make("port", network_id=network["id"])["fixed_ips"][0]["ip_address"] != address


def sent_ids(site: NetworkHarness, host: str) -> set[str]:
    return {
        row["resource_id"]
        for row in back_up_database(site)[tables.sent_state.name]
        if row["host"] == host
    }


def ids(resource_ids: Iterable[str] | None) -> list[str]:
    assert resource_ids is not None
    return list(resource_ids)


def test_removal_is_resent_until_host_has_applied_it(site: NetworkHarness, tmp_path: Path) -> None:
    """A host that was offline still receives the removals of deleted and moved ports."""
    agent, other = Agent(site, tmp_path), Agent(site, tmp_path, "node2")
    site.host("node1")
    site.host("node2")
    network, _ = site.network()
    port, moved, stays = (create_guest_port(site, network) for _ in range(3))
    assert agent.has(port, moved, stays) == {port, moved, stays}
    site.call("DELETE", f"/ports/{port}", who="admin")
    site.update("port", moved, who="admin", **{"binding:host_id": "node2"})
    assert sorted(ids(site.state("node1").gone)) == sorted([port, moved])
    assert sent_ids(site, "node1") == {port, moved, stays}
    assert agent.has(port, moved, stays) == {stays}
    assert other.has(port, moved, stays) == {moved}
    assert sent_ids(site, "node1") == {stays}
    assert ids(site.state("node1").gone) == []


def test_report_during_state_delivery_drops_no_sent_record(
    site: NetworkHarness, tmp_path: Path
) -> None:
    """A report of the previous version must not mark pending resources as missing."""
    site.host("node1")
    network, _ = site.network()
    create_guest_port(site, network)
    before = Agent(site, tmp_path).look().version
    create_guest_port(site, network)

    async def report_during_delivery() -> frozenset[str] | None:
        # The state is computed, but its write waits for this lock.
        async with site.database.write():
            poll_task = asyncio.create_task(site.acall("GET", "//host/node1", who="cloud:service"))
            while not site.database._writing._waiting:
                await asyncio.sleep(0)
            last = site.service.sent_versions.last("node1", before)
        await poll_task
        return last

    assert site.run(report_during_delivery()) is None


def test_database_restore_moves_port_back_to_recorded_host(
    site: NetworkHarness, tmp_path: Path
) -> None:
    """A moved port exists only on the host in the backup, so its address stays unique."""
    agent, other = Agent(site, tmp_path), Agent(site, tmp_path, "node2")
    site.host("node1")
    site.host("node2")
    network, _ = site.network()
    port = create_guest_port(site, network, "node2")
    assert other.has(port)
    copy = back_up_database(site)
    site.update("port", port, who="admin", **{"binding:host_id": "node1"})
    assert agent.has(port)
    assert not other.has(port)
    restore_database(site, copy)
    agent.look()
    assert other.has(port)
    assert not agent.has(port)
