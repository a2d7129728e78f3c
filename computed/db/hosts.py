"""Hosts: known once they report, alive while they do; and how the scheduler sees them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
import sqlalchemy as sa

from computed.contract import Capacity
from computed.scheduler import filters
from computed.scheduler.filters import HostView, Inventory, RequestSpec
from computed.service import DOWN_AFTER_US, ZONE, Service
from computed.tables import host as tables
from computed.tables import provider as providers
from core.errors import NotFound
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

TABLE = tables.host
AGGREGATES = tables.aggregate
ZONE_KEY = "availability_zone"
CPU_RATIO = 4.0
RAM_RATIO = 1.0
RESERVED_MB = 512


def alive(service: Service, row: Row) -> bool:
    """Return True if a host has a recent heartbeat and no operator has forced it down."""
    return not row["forced_down"] and heartbeat_age_us(service, row["seen_us"]) < DOWN_AFTER_US


def heartbeat_age_us(service: Service, heartbeat_us: int) -> int:
    """Return the age of a host's last heartbeat, excluding an outage of the control plane."""
    return service.database.outages.heartbeat_age_us(heartbeat_us, service.now_us())


async def get_by_name(db: Connection, name: str) -> Row | None:
    """A host by name."""
    return await rows.fetch_one(db, sa.select(TABLE).where(TABLE.c.name == name))


async def get(db: Connection, name: str) -> Row:
    """The same. Raises NotFound."""
    row = await get_by_name(db, name)
    if row is None:
        raise NotFound("NoHost", f"Compute host {name[:80]} could not be found.")
    return row


async def everyone(db: Connection) -> list[Row]:
    """All hosts, in the order in which they came."""
    return await rows.fetch_all(db, sa.select(TABLE).order_by(TABLE.c.number))


async def signs(db: Connection) -> list[Row]:
    """As much of all hosts as tells whether they are up; what they can do is long."""
    columns = TABLE.c.name, TABLE.c.forced_down, TABLE.c.seen_us, TABLE.c.disabled
    return await rows.fetch_all(db, sa.select(*columns))


async def next_number(db: Connection, table: sa.Table) -> int:
    """One more than the highest number ever given in a table that forgets nothing below it."""
    found = (await db.execute(sa.select(sa.func.max(table.c.number)))).scalar()
    return int(found or 0) + 1


def inventory_of(capacity: Capacity) -> dict[str, Inventory]:
    """What a host's capacity is in terms of Placement."""
    reserved = min(RESERVED_MB, capacity.memory_mb // 8)
    return {
        filters.VCPU: Inventory(capacity.vcpus, 0, 0, CPU_RATIO, capacity.vcpus),
        filters.MEMORY_MB: Inventory(
            capacity.memory_mb, 0, reserved, RAM_RATIO, capacity.memory_mb
        ),
        filters.DISK_GB: Inventory(capacity.disk_gb, 0, 0, 1.0, max(1, capacity.disk_gb)),
    }


async def record_heartbeat(db: Connection, service: Service, name: str, capacity: Capacity) -> Row:
    """What a host says of itself; a new name becomes a host, with a resource provider of the same id."""
    now_us = service.now_us()
    row = await get_by_name(db, name)
    told = msgspec.to_builtins(capacity)
    told["traits"] = list(told["traits"])
    changes = {"seen_us": now_us, "capacity": told}
    if row is None:
        row = {
            "id": service.new_id(),
            "name": name,
            "number": await next_number(db, TABLE),
            "service_id": service.new_id(),
            "disabled": False,
            "disabled_reason": None,
            "forced_down": False,
            "created_us": now_us,
            "updated_us": now_us,
            "version": "",
            "strangers": [],
            **changes,
        }
        await rows.insert(db, TABLE, row)
        await _provide(db, service, row, capacity)
        return row
    await rows.update(db, TABLE, row["id"], changes)
    if row["capacity"] != told:
        await _provide(db, service, row, capacity)
    return {**row, **changes}


async def _provide(db: Connection, service: Service, row: Row, capacity: Capacity) -> None:
    """The provider and the inventories of a host; ratios and reservations that an operator set stay."""
    now_us = service.now_us()
    table = providers.provider
    known = await rows.by_id(db, table, row["id"])
    if known is None:
        made = {
            "id": row["id"],
            "name": row["name"],
            "generation": 1,
            "parent_id": None,
            "root_id": row["id"],
            "created_us": now_us,
            "updated_us": now_us,
        }
        await rows.insert(db, table, made)
    else:
        changes = {"generation": known["generation"] + 1, "updated_us": now_us}
        await rows.update(db, table, row["id"], changes)
    held = {
        one["resource_class"]: one
        for one in await rows.filter_by(db, providers.inventory, provider_id=row["id"])
    }
    for name, stock in inventory_of(capacity).items():
        if stock.total <= 0:
            continue
        sizes = {"total": stock.total, "max_unit": stock.max_unit, "updated_us": now_us}
        if name in held:
            await rows.update(db, providers.inventory, held[name]["id"], sizes)
            continue
        new = {
            "id": service.new_id(),
            "provider_id": row["id"],
            "resource_class": name,
            "reserved": stock.reserved,
            "min_unit": 1,
            "step_size": 1,
            "allocation_ratio": stock.ratio,
            "used": 0,
            **sizes,
        }
        await rows.insert(db, providers.inventory, new)
    traits = providers.provider_trait
    have = {
        one["trait"]
        for one in await rows.fetch_all(
            db, sa.select(traits).where(traits.c.provider_id == row["id"])
        )
    }
    for trait in sorted(set(capacity.traits) - have):
        await rows.insert(db, traits, {"provider_id": row["id"], "trait": trait})


async def aggregates(db: Connection) -> list[Row]:
    """All aggregates."""
    return await rows.fetch_all(db, sa.select(AGGREGATES).order_by(AGGREGATES.c.number))


def zone_of(found: list[Row], name: str) -> str:
    """The availability zone that a host's aggregates give it."""
    for one in found:
        if name in one["hosts"] and one["metadata"].get(ZONE_KEY):
            return str(one["metadata"][ZONE_KEY])
    return ZONE


async def zones(db: Connection) -> dict[str, list[Row]]:
    """Hosts by availability zone."""
    found: dict[str, list[Row]] = {}
    held = await aggregates(db)
    for row in await everyone(db):
        found.setdefault(zone_of(held, row["name"]), []).append(row)
    return found


async def views(db: Connection, service: Service, ask: RequestSpec) -> list[HostView]:
    """All hosts, as the scheduler sees them for one server.

    Every request that makes a server waits for this, so one row is read for each host, and what only some servers
    ask for (traits, the kind of hypervisor) is read for those.
    """
    by_host: dict[str, list[dict[str, str]]] = {}
    for one in await aggregates(db):
        for name in one["hosts"]:
            by_host.setdefault(name, []).append(one["metadata"])
    traits: dict[str, set[str]] = {}
    if ask.required or ask.forbidden:
        for provider_id, trait in (await db.execute(sa.select(providers.provider_trait))).all():
            traits.setdefault(provider_id, set()).add(trait)
    kinds: dict[str, str] = {}
    if filters.wanted_hypervisor(ask):
        found = await db.execute(sa.select(TABLE.c.id, TABLE.c.capacity))
        kinds = {name: str(told.get("hypervisor_type", "")) for name, told in found.all()}
    now_us, outages = service.now_us(), service.database.outages
    none: frozenset[str] = frozenset()
    return [
        HostView(
            host_id,
            name,
            _zone_in(by_host.get(name, ())),
            not forced_down and outages.heartbeat_age_us(seen_us, now_us) < DOWN_AFTER_US,
            not disabled,
            {
                filters.VCPU: Inventory(*sizes[:5]) if sizes[0] is not None else filters.NOTHING,
                filters.MEMORY_MB: Inventory(*sizes[5:])
                if sizes[5] is not None
                else filters.NOTHING,
            },
            frozenset(traits[host_id]) if host_id in traits else none,
            tuple(by_host.get(name, ())),
            kinds.get(host_id, ""),
            why or "",
        )
        for host_id, name, forced_down, seen_us, disabled, why, *sizes in (
            await db.execute(SIGHT)
        ).all()
    ]


def _zone_in(held: Sequence[Mapping[str, str]]) -> str:
    """The zone that the metadata of a host's aggregates give it."""
    return next((str(one[ZONE_KEY]) for one in held if one.get(ZONE_KEY)), ZONE)


def _sight() -> sa.Select[Any]:
    """One row for each host, with what it has of processors and memory."""
    joined: sa.FromClause = TABLE
    sizes: list[sa.ColumnElement[Any]] = []
    for name in (filters.VCPU, filters.MEMORY_MB):
        held = providers.inventory.alias(f"held_{name.lower()}")
        same = (held.c.provider_id == TABLE.c.id) & (held.c.resource_class == name)
        joined = joined.outerjoin(held, same)
        columns = ("total", "used", "reserved", "allocation_ratio", "max_unit")
        sizes += [held.c[column] for column in columns]
    of_host = ("id", "name", "forced_down", "seen_us", "disabled", "disabled_reason")
    chosen = sa.select(*(TABLE.c[column] for column in of_host), *sizes)
    return chosen.select_from(joined).order_by(TABLE.c.number)


SIGHT = _sight()


async def usage(db: Connection, host_id: str) -> dict[str, Any]:
    """Inventories of one host by class: (total, used)."""
    table = providers.inventory
    found = await rows.fetch_all(db, sa.select(table).where(table.c.provider_id == host_id))
    return {row["resource_class"]: row for row in found}


async def forget(db: Connection, row: Row) -> None:
    """What a host offered is offered no more, and no aggregate has it."""
    table = providers.provider
    await rows.delete(db, table, table.c.id == row["id"])
    for one in await aggregates(db):
        if row["name"] in one["hosts"]:
            left = [name for name in one["hosts"] if name != row["name"]]
            await rows.update(db, AGGREGATES, one["id"], {"hosts": left})
