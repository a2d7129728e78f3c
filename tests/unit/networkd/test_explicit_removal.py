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
from tests.support.network_ports import in_transaction
from tests.support.services.network_harness import Item, NetworkHarness

HOST_CONFIG = HostConfig("rs-00000000", tunnel_address="192.0.2.1")


def back_up_database(harness: NetworkHarness) -> dict[str, list[JsonObject]]:
    """Return all rows of all tables, like a database backup."""

    async def read() -> dict[str, list[JsonObject]]:
        async with harness.database.read() as db:
            all_tables = metadata.sorted_tables
            return {table.name: await rows.fetch_all(db, sa.select(table)) for table in all_tables}

    backup: dict[str, list[JsonObject]] = harness.run(read())
    return backup


def restore_database(harness: NetworkHarness, copy: dict[str, list[JsonObject]]) -> None:
    async def write() -> None:
        async with harness.database.write() as db:
            for table in reversed(metadata.sorted_tables):
                await db.execute(sa.delete(table))
            for table in metadata.sorted_tables:
                await rows.insert_all(db, table, copy[table.name])

    harness.run(write())


def create_guest_port(harness: NetworkHarness, network: Item, host: str = "node1") -> str:
    """Create a guest port bound to a host and return its ID."""
    bound = {"binding:host_id": host, "device_owner": "compute:nova", "device_id": "server"}
    return str(harness.create("port", who="admin", network_id=network["id"], **bound)["id"])


class Agent:
    """A simulated network agent that starts as a new process for every poll."""

    def __init__(self, harness: NetworkHarness, directory: Path, host: str = "node1") -> None:
        self._harness = harness
        self._path = directory / f"{host}.json"
        self._host = host

    def poll(self) -> HostState:
        state_file = StateFile(self._path)
        state = state_file.merge_retained(self._harness.state(self._host))
        ports, routers = (
            sorted(plan(state, HOST_CONFIG).ports),
            [router.id for router in state.routers],
        )
        retained = msgspec.to_builtins(state_file.retained)
        report = {"version": state.version, "ports": ports, "routers": routers, "kept": retained}
        self._harness.report(self._host, **report)
        return state

    def has(self, *resource_ids: str) -> set[str]:
        """Return the given IDs that the agent's plan contains as taps or router namespaces."""
        host_plan = plan(self.poll(), HOST_CONFIG)
        return set(resource_ids) & {*host_plan.ports, *host_plan.routers}


def test_database_restore_disconnects_no_guest(harness: NetworkHarness, tmp_path: Path) -> None:
    """Ports, networks and routers newer than the backup keep their rules and DHCP.

    Resources that the backup contains can still be deleted.
    """
    agent = Agent(harness, tmp_path)
    harness.host("node1")
    old_network, _ = harness.network("10.0.0.0/24")
    old = create_guest_port(harness, old_network)
    agent.poll()
    copy = back_up_database(harness)
    on_old_network = create_guest_port(harness, old_network)
    network, subnet = harness.network("10.1.0.0/24")
    on_new_network = create_guest_port(harness, network)
    router = harness.router(subnet)["id"]
    all_ids = {old, on_old_network, on_new_network, router}
    assert agent.has(*all_ids) == all_ids
    before = plan(agent.poll(), HOST_CONFIG)
    restore_database(harness, copy)
    assert agent.has(*all_ids) == all_ids
    after = plan(agent.poll(), HOST_CONFIG)
    for name in (network["id"], old_network["id"]):
        assert after.services[name].files["hosts"] == before.services[name].files["hosts"]
    assert after.spaces.keys() == before.spaces.keys()
    harness.call("DELETE", f"/ports/{old}", who="admin")
    assert agent.has(*all_ids) == all_ids - {old}


def test_resources_of_retained_guest_are_not_reallocated(
    harness: NetworkHarness, tmp_path: Path
) -> None:
    """Its address, segmentation ID and tunnel stay until an operator removes the port."""
    agent = Agent(harness, tmp_path)
    harness.host("node1")
    harness.host("node2")
    old_network, _ = harness.network(enable_dhcp=False)
    create_guest_port(harness, old_network, "node2")
    copy = back_up_database(harness)
    port = create_guest_port(harness, old_network)
    address = harness.show("port", port)["fixed_ips"][0]["ip_address"]
    new_network, _ = harness.network("10.1.0.0/24")
    assert agent.has(port, create_guest_port(harness, new_network))
    segmentation_id = harness.show("network", new_network["id"])["provider:segmentation_id"]
    restore_database(harness, copy)
    agent.poll()
    new_ports = [harness.create("port", network_id=old_network["id"]) for _ in range(3)]
    assert address not in {new_port["fixed_ips"][0]["ip_address"] for new_port in new_ports}
    fresh = harness.create("network", name="fresh")["id"]
    assert harness.show("network", fresh)["provider:segmentation_id"] != segmentation_id
    assert harness.state("node2").networks[0].peers == ("192.0.2.5",)
    in_transaction(harness, lambda api, db, _: api.remove_retained(db, "node1", port))
    assert not agent.has(port)
    agent.poll()
    port_body = {"network_id": old_network["id"], "fixed_ips": [{"ip_address": address}]}
    assert harness.call("POST", "/ports", {"port": port_body}).status == 201


def test_repeated_report_of_retained_port_wakes_no_host(harness: NetworkHarness) -> None:
    """A heartbeat adds no change, but still quarantines an address that has become free."""
    harness.host("node1")
    network, subnet = harness.network(enable_dhcp=False)
    port = harness.create("port", network_id=network["id"])
    address = port["fixed_ips"][0]["ip_address"]
    retained = {
        "network_id": network["id"],
        "number": 1001,
        "owner": "compute:nova",
        "device_id": "server",
        "addresses": [{"subnet_id": subnet["id"], "address": address}],
    }
    body = {"version": "1", "tunnel_address": "192.0.2.5", "kept": {"retained-port": retained}}
    harness.report("node1", **body)
    harness.call("DELETE", f"/ports/{port['id']}", who="admin")
    changes = back_up_database(harness)[tables.change.name]

    async def store_heartbeat() -> bool:
        report = msgspec.convert(body, HostReport)
        async with harness.database.write() as db:
            await hosts.record(db, harness.service, "node1", report)
            return await hosts.must_store_report(db, harness.service, "node1", report)

    assert not harness.run(store_heartbeat())
    assert back_up_database(harness)[tables.change.name] == changes
    assert harness.create("port", network_id=network["id"])["fixed_ips"][0]["ip_address"] != address


def sent_ids(harness: NetworkHarness, host: str) -> set[str]:
    return {
        row["resource_id"]
        for row in back_up_database(harness)[tables.sent_state.name]
        if row["host"] == host
    }


def ids(resource_ids: Iterable[str] | None) -> list[str]:
    assert resource_ids is not None
    return list(resource_ids)


def test_removal_is_resent_until_host_has_applied_it(
    harness: NetworkHarness, tmp_path: Path
) -> None:
    """A host that was offline still receives the removals of deleted and moved ports."""
    agent, other = Agent(harness, tmp_path), Agent(harness, tmp_path, "node2")
    harness.host("node1")
    harness.host("node2")
    network, _ = harness.network()
    port, moved, stays = (create_guest_port(harness, network) for _ in range(3))
    assert agent.has(port, moved, stays) == {port, moved, stays}
    harness.call("DELETE", f"/ports/{port}", who="admin")
    harness.update("port", moved, who="admin", **{"binding:host_id": "node2"})
    assert sorted(ids(harness.state("node1").gone)) == sorted([port, moved])
    assert sent_ids(harness, "node1") == {port, moved, stays}
    assert agent.has(port, moved, stays) == {stays}
    assert other.has(port, moved, stays) == {moved}
    assert sent_ids(harness, "node1") == {stays}
    assert ids(harness.state("node1").gone) == []


def test_report_during_state_delivery_drops_no_sent_record(
    harness: NetworkHarness, tmp_path: Path
) -> None:
    """A report of the previous version must not mark pending resources as missing."""
    harness.host("node1")
    network, _ = harness.network()
    create_guest_port(harness, network)
    before = Agent(harness, tmp_path).poll().version
    create_guest_port(harness, network)

    async def report_during_delivery() -> frozenset[str] | None:
        # The state is computed, but its write waits for this lock.
        async with harness.database.write():
            poll_task = asyncio.create_task(
                harness.acall("GET", "//host/node1", who="cloud:service")
            )
            while not harness.database._writing._waiting:
                await asyncio.sleep(0)
            last = harness.service.sent_versions.last("node1", before)
        await poll_task
        return last

    assert harness.run(report_during_delivery()) is None


def test_database_restore_moves_port_back_to_recorded_host(
    harness: NetworkHarness, tmp_path: Path
) -> None:
    """A moved port exists only on the host in the backup, so its address stays unique."""
    agent, other = Agent(harness, tmp_path), Agent(harness, tmp_path, "node2")
    harness.host("node1")
    harness.host("node2")
    network, _ = harness.network()
    port = create_guest_port(harness, network, "node2")
    assert other.has(port)
    copy = back_up_database(harness)
    harness.update("port", port, who="admin", **{"binding:host_id": "node1"})
    assert agent.has(port)
    assert not other.has(port)
    restore_database(harness, copy)
    agent.poll()
    assert other.has(port)
    assert not agent.has(port)
