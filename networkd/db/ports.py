"""Ports in SQL: their addresses, how services of ours make and remove them, and what follows from a removal."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import sqlalchemy as sa

from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.rows import Row
from networkd.fault import NetworkFault, absent, in_use
from networkd.ipam import quarantine
from networkd.ipam.addresses import AddressRequest, Choice, allocate_all, eui64, space_of, written
from networkd.ipam.allocation import free_in, taken_among
from networkd.service import Service
from networkd.states import DOWN
from networkd.tables import network, port, router

TABLE = port.port
ADDRESSES = port.address
GROUPS = port.port_group
MAC_BASE = "fa:16:3e"
MAC_TRIES = 20
IN_MAX = 5000

DHCP = "network:dhcp"
INTERFACE = "network:router_interface"
GATEWAY = "network:router_gateway"
FLOATING = "network:floatingip"
OF_ROUTERS = (INTERFACE, GATEWAY, FLOATING)
NOWHERE: Row = {"port_id": None, "fixed_ip_address": None, "router_id": None}


class PortRequest(NamedTuple):
    """A port that a service of ours makes."""

    network_id: str
    owner: str
    device_id: str
    project_id: str = ""
    fixed_ips: Sequence[Mapping[str, str]] | None = None
    host: str = ""
    name: str = ""
    status: str = DOWN


async def get(db: Connection, port_id: str) -> Row:
    """A port, whoever asks. Raises Fault 404."""
    row = await rows.by_id(db, TABLE, port_id)
    if row is None:
        raise absent("Port", port_id)
    return row


async def tell(db: Connection, service: Service, event: Event, *port_ids: str | None) -> None:
    """Tell the services above what happens to ports, in its transaction: addresses (floating ones too), groups or device.

    Raises the Fault of whoever refuses.
    """
    for part in pieces(one for one in port_ids if one):
        await service.callbacks.notify(db, "port", event, part)


def pieces(names: Iterable[str]) -> Iterable[list[str]]:
    """Names in parts that one statement may hold."""
    every = list(names)
    return (every[at : at + IN_MAX] for at in range(0, len(every), IN_MAX))


async def addresses_of(db: Connection, port_ids: Iterable[str]) -> dict[str, list[Choice]]:
    """The addresses of some ports, in their order."""
    found: dict[str, list[Choice]] = {}
    for part in pieces(port_ids):
        for row in await rows.filter_in(db, ADDRESSES, "port_id", part, "port_id", "position"):
            choice = Choice(row["subnet_id"], row["address"])
            found.setdefault(row["port_id"], []).append(choice)
    return found


async def groups_of(db: Connection, port_ids: Iterable[str]) -> dict[str, list[str]]:
    """Ids of the security groups of some ports."""
    found: dict[str, list[str]] = {}
    for part in pieces(port_ids):
        for row in await rows.filter_in(db, GROUPS, "port_id", part, "group_id"):
            found.setdefault(row["port_id"], []).append(row["group_id"])
    return found


async def subnets_of(db: Connection, network_id: str) -> list[Row]:
    """The subnets of a network, oldest first."""
    return await rows.filter_in(db, network.subnet, "network_id", [network_id], "created_us", "id")


async def choose(
    db: Connection, asking: AddressRequest, requested: Sequence[Mapping[str, str]] | None
) -> list[Choice]:
    """Addresses for a port, by what is taken now. Raises Fault 400, 409."""
    return (await choose_all(db, asking.network_id, [(asking, requested)]))[0]


async def choose_all(
    db: Connection,
    network_id: str,
    wishes: Sequence[tuple[AddressRequest, Sequence[Mapping[str, str]] | None]],
) -> list[list[Choice]]:
    """The same for several ports of one network, which are made together.

    Of what is taken only that is read which matters to them: the addresses that they name or make themselves, and the lowest free ones.
    """
    spaces = [space_of(subnet) for subnet in await subnets_of(db, network_id)]
    named = {
        one["ip_address"] for _, wanted in wishes for one in wanted or () if "ip_address" in one
    }
    own = {
        written(eui64(space.net, asking.mac), space.net)
        for space in spaces
        if space.automatic
        for asking, _ in wishes
    }
    held = await quarantine.among(db, spaces, {asking.port_id for asking, _ in wishes})
    taken = {
        subnet_id: values | held[subnet_id]
        for subnet_id, values in (await taken_among(db, spaces, named | own)).items()
    }
    count = sum(len(wanted or ()) or 1 for _, wanted in wishes) + sum(map(len, held.values()))
    free = [space._replace(pools=await free_in(db, space, count)) for space in spaces]
    return allocate_all(free, taken, wishes)


async def put_addresses(db: Connection, port_id: str, choices: Sequence[Choice]) -> None:
    """Give a port these addresses and no others; those that it loses rest."""
    lost = ADDRESSES.c.address.not_in([one.address for one in choices])
    await quarantine.add_ports(db, TABLE.c.id == port_id, lost)
    await rows.delete(db, ADDRESSES, ADDRESSES.c.port_id == port_id)
    await rows.insert_all(db, ADDRESSES, address_rows(port_id, choices))


def address_rows(port_id: str, choices: Sequence[Choice]) -> list[Row]:
    """A port's addresses as rows."""
    return [
        {
            "subnet_id": choice.subnet_id,
            "address": choice.address,
            "packed": ipaddress.ip_address(choice.address).packed.hex(),
            "port_id": port_id,
            "position": position,
        }
        for position, choice in enumerate(choices)
    ]


async def put_groups(db: Connection, port_id: str, group_ids: Sequence[str]) -> None:
    """Give a port these security groups and no others."""
    await rows.delete(db, GROUPS, GROUPS.c.port_id == port_id)
    await rows.insert_all(db, GROUPS, group_rows(port_id, group_ids))


def group_rows(port_id: str, group_ids: Sequence[str]) -> list[Row]:
    """A port's security groups as rows."""
    return [{"port_id": port_id, "group_id": group_id} for group_id in group_ids]


async def mac_for(db: Connection, service: Service, network_id: str, wanted: str = "") -> str:
    """A MAC that is free on a network: the one wanted, or any. Raises Fault 409."""
    return (await macs_for(db, service, network_id, [wanted]))[0]


async def macs_for(
    db: Connection, service: Service, network_id: str, wanted: Sequence[str]
) -> list[str]:
    """The same for several ports, which are made together."""
    found = dict.fromkeys(range(len(wanted)), "")
    for _ in range(MAC_TRIES):
        tried = {
            at: wanted[at] or f"{MAC_BASE}:{service.env.random_bytes(3).hex(':')}"
            for at, mac in found.items()
            if not mac
        }
        taken = await _macs_among(db, network_id, set(tried.values())) | set(found.values())
        for at, mac in tried.items():
            if mac not in taken:
                found[at] = mac
                taken.add(mac)
            elif wanted[at]:
                raise in_use(
                    "MacAddressInUse",
                    f"Unable to complete operation for network {network_id}. The mac address {mac} is in use.",
                )
        if all(found.values()):
            return list(found.values())
    raise NetworkFault(
        503,
        "MacAddressGenerationFailure",
        f"Unable to generate unique mac on network {network_id}.",
    )


async def _macs_among(db: Connection, network_id: str, macs: set[str]) -> set[str]:
    """Those that ports of a network have."""
    statement = sa.select(TABLE.c.mac_address).where(
        TABLE.c.network_id == network_id, TABLE.c.mac_address.in_(macs)
    )
    return {str(mac) for mac in (await db.execute(statement)).scalars()}


def blank(service: Service, wish: PortRequest) -> Row:
    """The row of a new port of ours, without security."""
    now_us = service.now_us()
    return {
        "id": service.new_id(),
        "project_id": wish.project_id,
        "name": wish.name,
        "description": "",
        "tags": [],
        "created_us": now_us,
        "updated_us": now_us,
        "revision_number": 1,
        "network_id": wish.network_id,
        "mac_address": "",
        "admin_state_up": True,
        "status": wish.status,
        "device_id": wish.device_id,
        "device_owner": wish.owner,
        "host": wish.host,
        "vnic_type": "normal",
        "profile": {},
        "port_security_enabled": False,
        "allowed_address_pairs": [],
        "extra_dhcp_opts": [],
        "dns_name": "",
        "named_us": now_us,
    }


async def make(db: Connection, service: Service, wish: PortRequest) -> tuple[Row, list[Choice]]:
    """A port of ours with its addresses. Raises Fault 409 when there are none left."""
    row = blank(service, wish)
    row["mac_address"] = await mac_for(db, service, wish.network_id)
    asking = AddressRequest(wish.network_id, row["mac_address"], wish.owner)
    choices = await choose(db, asking, wish.fixed_ips)
    await rows.insert(db, TABLE, row)
    await rows.insert_all(db, ADDRESSES, address_rows(row["id"], choices))
    return row, choices


async def change_floating(db: Connection, columns: Row, *which: sa.ColumnElement[bool]) -> None:
    """Change floating addresses; those that leave their router by that rest."""
    table = router.floatingip
    if "router_id" in columns:
        leaving = table.c.router_id.is_distinct_from(columns["router_id"])
        await quarantine.add_floating(db, leaving, *which)
    await rows.update_where(db, table, columns, *which)


async def drop(db: Connection, port_id: str) -> None:
    """Remove a port, whose addresses rest; floating addresses and forwarded ports that pointed at it do so no more."""
    await quarantine.add_ports(db, TABLE.c.id == port_id)
    await change_floating(db, NOWHERE, router.floatingip.c.port_id == port_id)
    table = router.forwarding
    if await rows.delete(db, table, table.c.internal_port_id == port_id):
        await _let_go(db)
    await rows.delete(db, TABLE, TABLE.c.id == port_id)


async def forget_addresses(db: Connection, port_id: str, kept: set[str]) -> None:
    """Floating addresses and forwarded ports that pointed at other addresses of a port do so no more."""
    await change_floating(
        db,
        NOWHERE,
        router.floatingip.c.port_id == port_id,
        router.floatingip.c.fixed_ip_address.not_in(kept),
    )
    table = router.forwarding
    gone = (table.c.internal_port_id == port_id, table.c.internal_ip_address.not_in(kept))
    if await rows.delete(db, table, *gone):
        await _let_go(db)


async def _let_go(db: Connection) -> None:
    """Floating addresses that point nowhere and forward nothing any more need no router."""
    table = router.floatingip
    await change_floating(
        db,
        {"router_id": None},
        table.c.port_id.is_(None),
        table.c.router_id.is_not(None),
        table.c.id.not_in(sa.select(router.forwarding.c.floatingip_id)),
    )
