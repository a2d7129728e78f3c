"""Database access for compute hosts, and the scheduler's view of them.

A host is registered by its first report and is alive while it keeps reporting.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
import sqlalchemy as sa

from computed.contract import Capacity
from computed.errors import invalid
from computed.scheduler import filters
from computed.scheduler.filters import HostView, Inventory, RequestSpec
from computed.service import DEFAULT_ZONE, DOWN_AFTER_US, Service
from computed.tables import host as tables
from computed.tables import provider as providers
from computed.tables.host import AggregateRow, HostCapacity, HostHealth, HostLiveness, HostRow
from computed.tables.provider import InventoryRow, ProviderRow
from core.errors import NotFound
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial, R, Table

TABLE = tables.host
AGGREGATES = tables.aggregate
ZONE_KEY = "availability_zone"
CPU_RATIO = 4.0
RAM_RATIO = 1.0
RESERVED_MB = 512


def is_alive(service: Service, row: HostLiveness) -> bool:
    """Return True if a host has a recent heartbeat and no operator has forced it down."""
    return not row["forced_down"] and heartbeat_age_us(service, row["heartbeat_us"]) < DOWN_AFTER_US


def heartbeat_age_us(service: Service, heartbeat_us: int) -> int:
    """Return the age of a host's last heartbeat, in microseconds.

    Hosts cannot report during an outage of the control plane. For a host that was alive when an
    outage began and has not reported since, the age counts from the end of the outage.
    """
    return service.database.outages.heartbeat_age_us(heartbeat_us, service.now_us())


async def get_by_name(db: Connection, name: str) -> HostRow | None:
    """Return the host with the given name, or None."""
    return await rows.first_by(db, TABLE, name=name)


async def get(db: Connection, name: str) -> HostRow:
    """Return the host with the given name, or raise NotFound."""
    row = await get_by_name(db, name)
    if row is None:
        raise NotFound("NoHost", f"Compute host {name[:80]} could not be found.")
    return row


async def check_exists(db: Connection, name: str) -> None:
    """Raise Refused if a request names an unknown host."""
    if await get_by_name(db, name) is None:
        raise invalid(f"Compute host {name[:80]} could not be found.")


async def list_all(db: Connection) -> list[HostRow]:
    """Return all hosts in registration order."""
    return await rows.fetch_all(db, sa.select(TABLE).order_by(TABLE.c.number))


async def list_liveness(db: Connection) -> list[HostLiveness]:
    """Return only the liveness columns of all hosts, skipping the large `capacity`."""
    columns = TABLE.c.name, TABLE.c.forced_down, TABLE.c.heartbeat_us, TABLE.c.disabled
    return await rows.fetch_as(db, HostLiveness, sa.select(*columns))


async def list_health(db: Connection) -> list[HostHealth]:
    """Return the columns that automatic evacuation reads, for all hosts in registration order."""
    columns = TABLE.c.name, TABLE.c.heartbeat_us, TABLE.c.shutdown_us, TABLE.c.disabled
    return await rows.fetch_as(db, HostHealth, sa.select(*columns).order_by(TABLE.c.number))


async def next_number(db: Connection, table: Table[R]) -> int:
    """Return one more than the highest `number` in a table.

    Numbers are not reused as long as the table retains its highest row.
    """
    highest = (await db.execute(sa.select(sa.func.max(table.c.number)))).scalar()
    return int(highest or 0) + 1


def inventory_of(capacity: Capacity) -> dict[str, Inventory]:
    """Convert a host's capacity to Placement inventories."""
    reserved = min(RESERVED_MB, capacity.memory_mb // 8)
    return {
        filters.VCPU: Inventory(capacity.vcpus, 0, 0, CPU_RATIO, capacity.vcpus),
        filters.MEMORY_MB: Inventory(
            capacity.memory_mb, 0, reserved, RAM_RATIO, capacity.memory_mb
        ),
        filters.DISK_GB: Inventory(capacity.disk_gb, 0, 0, 1.0, max(1, capacity.disk_gb)),
    }


async def record_heartbeat(
    db: Connection, service: Service, name: str, capacity: Capacity
) -> HostRow:
    """Record a host's heartbeat and capacity, and return its row.

    An unknown name registers a new host and a resource provider with the same ID.
    """
    now_us = service.now_us()
    row = await get_by_name(db, name)
    reported: HostCapacity = msgspec.to_builtins(capacity)
    reported["traits"] = list(capacity.traits)
    changes: Partial[HostRow] = {"heartbeat_us": now_us, "capacity": reported}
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
            "unknown_guests": [],
            "shutdown_us": 0,
            "heartbeat_us": now_us,
            "capacity": reported,
        }
        await rows.insert(db, TABLE, row)
        await _upsert_provider(db, service, row, capacity)
        return row
    await rows.update(db, TABLE, row["id"], changes)
    if row["capacity"] != reported:
        await _upsert_provider(db, service, row, capacity)
    return {**row, **changes}


async def _upsert_provider(
    db: Connection, service: Service, row: HostRow, capacity: Capacity
) -> None:
    """Create or update a host's resource provider and inventories.

    Allocation ratios and reserved amounts set by an operator are preserved.
    """
    now_us = service.now_us()
    table = providers.provider
    provider_row = await rows.by_id(db, table, row["id"])
    if provider_row is None:
        new_provider: ProviderRow = {
            "id": row["id"],
            "name": row["name"],
            "generation": 1,
            "parent_id": None,
            "root_id": row["id"],
            "created_us": now_us,
            "updated_us": now_us,
        }
        await rows.insert(db, table, new_provider)
    else:
        changes: Partial[ProviderRow] = {
            "generation": provider_row["generation"] + 1,
            "updated_us": now_us,
        }
        await rows.update(db, table, row["id"], changes)
    inventories = {
        inventory_row["resource_class"]: inventory_row
        for inventory_row in await rows.filter_by(db, providers.inventory, provider_id=row["id"])
    }
    for name, inventory in inventory_of(capacity).items():
        if inventory.total <= 0:
            continue
        sizes: Partial[InventoryRow] = {
            "total": inventory.total,
            "max_unit": inventory.max_unit,
            "updated_us": now_us,
        }
        if name in inventories:
            await rows.update(db, providers.inventory, inventories[name]["id"], sizes)
            continue
        new_inventory: InventoryRow = {
            "id": service.new_id(),
            "provider_id": row["id"],
            "resource_class": name,
            "reserved": inventory.reserved,
            "min_unit": 1,
            "step_size": 1,
            "allocation_ratio": inventory.ratio,
            "used": 0,
            "total": inventory.total,
            "max_unit": inventory.max_unit,
            "updated_us": now_us,
        }
        await rows.insert(db, providers.inventory, new_inventory)
    traits = providers.provider_trait
    existing_traits = await rows.fetch_values(
        db, sa.select(traits.c.trait).where(traits.c.provider_id == row["id"])
    )
    for trait in sorted(set(capacity.traits) - set(existing_traits)):
        await rows.insert(db, traits, {"provider_id": row["id"], "trait": trait})


async def aggregates(db: Connection) -> list[AggregateRow]:
    """Return all host aggregates."""
    return await rows.fetch_all(db, sa.select(AGGREGATES).order_by(AGGREGATES.c.number))


def zone_of(aggregate_rows: list[AggregateRow], name: str) -> str:
    """Return a host's availability zone according to its aggregates."""
    for aggregate in aggregate_rows:
        if name in aggregate["hosts"] and aggregate["metadata"].get(ZONE_KEY):
            return aggregate["metadata"][ZONE_KEY]
    return DEFAULT_ZONE


async def zones(db: Connection) -> dict[str, list[HostRow]]:
    """Return the hosts grouped by availability zone."""
    by_zone: dict[str, list[HostRow]] = {}
    aggregate_rows = await aggregates(db)
    for row in await list_all(db):
        by_zone.setdefault(zone_of(aggregate_rows, row["name"]), []).append(row)
    return by_zone


async def load_host_views(
    db: Connection, service: Service, request_spec: RequestSpec
) -> list[HostView]:
    """Return the scheduler's view of all hosts for one request.

    This runs for every new server, so it loads only one row per host. Traits and the hypervisor
    type are loaded only if the request needs them.
    """
    by_host: dict[str, list[dict[str, str]]] = {}
    for aggregate in await aggregates(db):
        for name in aggregate["hosts"]:
            by_host.setdefault(name, []).append(aggregate["metadata"])
    traits: dict[str, set[str]] = {}
    if request_spec.required or request_spec.forbidden:
        for row in await rows.fetch_all(db, sa.select(providers.provider_trait)):
            traits.setdefault(row["provider_id"], set()).add(row["trait"])
    hypervisor_types: dict[str, str] = {}
    if filters.required_hypervisor(request_spec):
        capacities = await rows.fetch_tuples(db, sa.select(TABLE.c.id, TABLE.c.capacity))
        hypervisor_types = {
            host_id: capacity["hypervisor_type"] for host_id, capacity in capacities
        }
    now_us, outages = service.now_us(), service.database.outages
    no_traits: frozenset[str] = frozenset()
    return [
        HostView(
            host_id,
            name,
            _zone_in(by_host.get(name, ())),
            not forced_down and outages.heartbeat_age_us(heartbeat_us, now_us) < DOWN_AFTER_US,
            not disabled,
            {
                filters.VCPU: Inventory(*sizes[:5])
                if sizes[0] is not None
                else filters.EMPTY_INVENTORY,
                filters.MEMORY_MB: Inventory(*sizes[5:])
                if sizes[5] is not None
                else filters.EMPTY_INVENTORY,
            },
            frozenset(traits[host_id]) if host_id in traits else no_traits,
            tuple(by_host.get(name, ())),
            hypervisor_types.get(host_id, ""),
            disabled_reason or "",
        )
        for host_id, name, forced_down, heartbeat_us, disabled, disabled_reason, *sizes in (
            await db.execute(HOST_VIEW_QUERY)
        ).all()
    ]


def _zone_in(aggregate_metadata: Sequence[Mapping[str, str]]) -> str:
    """Return the availability zone set in the metadata of a host's aggregates."""
    return next(
        (str(entry[ZONE_KEY]) for entry in aggregate_metadata if entry.get(ZONE_KEY)), DEFAULT_ZONE
    )


def _host_view_query() -> sa.Select[Any]:
    """Build a query for one row per host with its CPU and memory inventories."""
    joined: sa.FromClause = TABLE
    sizes: list[sa.ColumnElement[Any]] = []
    for name in (filters.VCPU, filters.MEMORY_MB):
        inventory_alias = providers.inventory.alias(f"held_{name.lower()}")
        join_condition = (inventory_alias.c.provider_id == TABLE.c.id) & (
            inventory_alias.c.resource_class == name
        )
        joined = joined.outerjoin(inventory_alias, join_condition)
        c = inventory_alias.c
        sizes += [c.total, c.used, c.reserved, c.allocation_ratio, c.max_unit]
    host = TABLE.c
    health = (host.forced_down, host.heartbeat_us, host.disabled, host.disabled_reason)
    query = sa.select(host.id, host.name, *health, *sizes)
    return query.select_from(joined).order_by(TABLE.c.number)


HOST_VIEW_QUERY = _host_view_query()


async def usage(db: Connection, host_id: str) -> dict[str, InventoryRow]:
    """Return a host's inventory rows by resource class."""
    table = providers.inventory
    inventory_rows = await rows.fetch_all(
        db, sa.select(table).where(table.c.provider_id == host_id)
    )
    return {row["resource_class"]: row for row in inventory_rows}


async def delete_provider(db: Connection, row: HostRow) -> None:
    """Delete a host's resource provider and remove the host from all aggregates."""
    table = providers.provider
    await rows.delete(db, table, table.c.id == row["id"])
    for aggregate in await aggregates(db):
        if row["name"] in aggregate["hosts"]:
            remaining = [name for name in aggregate["hosts"] if name != row["name"]]
            await rows.update(db, AGGREGATES, aggregate["id"], {"hosts": remaining})
