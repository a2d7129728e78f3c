"""Tests that the cost of a port change does not grow with the network.

The writes of other services wait for each such change.
"""

from __future__ import annotations

import ipaddress
import itertools
import random
from collections.abc import Callable

import pytest

from core.sql import rows
from networkd.db import ports
from networkd.db.ports import PortRequest
from networkd.ipam.addresses import AddressSpace, FixedIp
from networkd.ipam.allocation import free_in
from networkd.port_api import Binding
from tests.support.databases import recorded_statements
from tests.support.network_ports import PortAction, in_transaction
from tests.support.plugins.cost_limit import CostLimit
from tests.support.services.network_harness import PROJECTS, Item, NetworkHarness

HOSTS, PORTS = 100, 10_000
BASE = ipaddress.IPv4Address("10.9.0.2")
# Statements for two free-address searches: one for the port and one for the DHCP server.
SEARCH_STATEMENTS = 32


def insert_ports(harness: NetworkHarness, subnet: Item, hosts: int, count: int) -> None:
    """Insert guest ports and one DHCP port per host directly, as the API takes minutes."""
    port_rows, addresses = [], []
    for at in range(count + hosts):
        guest = at < count
        owner = "compute:nova" if guest else ports.DHCP
        request = PortRequest(
            subnet["network_id"], owner, f"d{at}", PROJECTS["demo"], host=f"h{at % hosts}"
        )
        row = ports.service_port_row(harness.service, request)
        port_rows.append(
            {**row, "mac_address": f"fa:16:3f:{at >> 16:02x}:{at >> 8 & 255:02x}:{at & 255:02x}"}
        )
        text = str(BASE + at)
        addresses += ports.address_rows(row["id"], [FixedIp(subnet["id"], text)])

    async def insert() -> None:
        async with harness.database.write() as db:
            await rows.insert_all(db, ports.TABLE, port_rows)
            await rows.insert_all(db, ports.ADDRESSES, addresses)

    harness.run(insert())


def test_port_changes_cost_little_more_in_a_large_network(
    harness: NetworkHarness, cost: CostLimit
) -> None:
    """Port changes cost about as much with 100 hosts and 10,000 ports as with three."""
    project_id = PROJECTS["demo"]
    harness.admin("PUT", f"/quotas/{project_id}", {"quota": {"port": -1}})

    def life(network: Item) -> dict[str, tuple[float, int]]:
        """Return the cost and statement count of each kind of port change."""
        port_id = ""

        def create(host: str) -> None:
            nonlocal port_id
            new = Binding("server", "compute:nova", host)
            act: PortAction = lambda api, db, me: api.create_port(  # noqa: E731
                db, me, network["id"], new, project_id=project_id
            )
            port_id = in_transaction(harness, act).id

        def bind(host: str) -> None:
            new = Binding("server", "compute:nova", host)
            in_transaction(harness, lambda api, db, me: api.bind_port(db, me, port_id, new))

        changes: dict[str, Callable[[], object]] = {
            "create": lambda: create("h1"),
            "rename": lambda: harness.update("port", port_id, name="new"),
            "bind": lambda: bind("h2"),
            "bind where none was": lambda: bind("new"),
            "delete": lambda: harness.call("DELETE", f"/ports/{port_id}"),
        }
        costs = {}
        for name, change in changes.items():
            amounts: list[float] = []
            with recorded_statements() as statements, cost.measured(amounts.append):
                change()
            costs[name] = amounts[0], len(statements)
        return costs

    def least_costs(network: Item) -> dict[str, tuple[float, int]]:
        """One timing of a few milliseconds is mostly noise, so take the least of several."""
        lives = [life(network) for _ in range(5 if cost.is_timed else 1)]
        return {name: min(costs[name] for costs in lives) for name in lives[0]}

    small, subnet = harness.network("10.9.0.0/16")
    insert_ports(harness, subnet, 3, 3)
    life(small)  # Warm up, so that one-time setup is not measured.
    before = least_costs(small)
    large, subnet = harness.network("10.9.0.0/16")
    insert_ports(harness, subnet, HOSTS, PORTS)
    for name, (amount, count) in least_costs(large).items():
        assert amount < 5 * before[name][0], (name, amount, before)
        assert count <= before[name][1] + SEARCH_STATEMENTS, (name, count, before)


@pytest.mark.parametrize("cidr", ["10.9.0.0/22", "fd00:9::/64"])
def test_the_lowest_free_addresses_are_found(backend_harness: NetworkHarness, cidr: str) -> None:
    """The search matches a full scan in pools with and without gaps."""
    chance = random.Random(cidr)
    _, subnet = backend_harness.network(cidr)
    first = int(ipaddress.ip_network(cidr).network_address)
    holder = backend_harness.create("port", network_id=subnet["network_id"], fixed_ips=[])["id"]
    net = ipaddress.ip_network(cidr)

    async def find_free(taken: set[int], space: AddressSpace, count: int) -> list[int]:
        choices = [FixedIp(subnet["id"], str(net[value - first])) for value in taken]
        async with backend_harness.database.write() as db:
            await ports.put_addresses(db, holder, choices)
            ranges = await free_in(db, space, count)
        free_values = (value for low, high in ranges for value in range(low, high + 1))
        return list(itertools.islice(free_values, count))

    for dense in (0, 40, 99, 100, 101, 420, 900):
        taken = {first + at for at in range(dense)}
        taken |= {first + chance.randrange(1000) for _ in range(chance.choice((0, 5, 500)))}
        pools = ((first + 2, first + 500), (first + 600, first + 1000))
        free = [
            value for low, high in pools for value in range(low, high + 1) if value not in taken
        ]
        for count in (1, 3, 450):
            space = AddressSpace(subnet["id"], net, pools)
            assert backend_harness.run(find_free(taken, space, count)) == free[:count]
