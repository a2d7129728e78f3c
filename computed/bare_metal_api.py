"""The changes that the bare-metal service makes to Placement and to its servers."""

from __future__ import annotations

from typing import NamedTuple

import sqlalchemy as sa

from computed import states as server_states
from computed.contract import RUNNING
from computed.db import claims, servers
from computed.placement.standard import TRAITS
from computed.service import Service
from computed.tables import provider as placement
from computed.tables.provider import InventoryRow, ProviderRow, TraitRow
from computed.tables.server import ServerRow
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table


class NodeOffer(NamedTuple):
    """A node as Placement sees it. The provider is created when the node is first available."""

    id: str
    resource_class: str
    traits: set[str]
    is_available: bool
    is_reserved: bool


async def _add_name(db: Connection, table: Table[TraitRow], name: str, now_us: int) -> None:
    if await rows.first_by(db, table, name=name) is None:
        await rows.insert(db, table, {"name": name, "updated_us": now_us})


async def publish(compute: Service, db: Connection, node: NodeOffer) -> None:
    """Create or update a node's provider, so that it matches the node."""
    node_id, resource_class, now_us = node.id, node.resource_class, compute.now_us()
    provider = await rows.by_id(db, placement.provider, node_id)
    if provider is None:
        if not resource_class or not node.is_available:
            return
        provider = ProviderRow(
            id=node_id,
            name=node_id,
            generation=0,
            parent_id=None,
            root_id=node_id,
            created_us=now_us,
            updated_us=now_us,
        )
        await rows.insert(db, placement.provider, provider)
    elif provider["name"] != node_id:  # A client chose the UUID of another provider for the node.
        return
    reserved, traits = int(node.is_reserved), node.traits
    inventories = await rows.filter_by(db, placement.inventory, provider_id=node_id)
    published = await rows.filter_by(db, placement.provider_trait, provider_id=node_id)
    # A class that a server still uses outlives a change of the node's class.
    used = {row["resource_class"]: row["used"] for row in inventories if row["used"]}
    desired = dict.fromkeys(used, 1) | ({resource_class: reserved} if resource_class else {})
    current = {row["resource_class"]: row["reserved"] for row in inventories}
    if (desired, traits) == (current, {row["trait"] for row in published}):
        return
    await rows.delete(db, placement.inventory, placement.inventory.c.provider_id == node_id)
    for name, amount in desired.items():
        await _add_name(db, placement.resource_class, name, now_us)
        inventory = InventoryRow(
            id=compute.new_id(),
            provider_id=node_id,
            resource_class=name,
            total=1,
            reserved=amount,
            min_unit=1,
            max_unit=1,
            step_size=1,
            allocation_ratio=1.0,
            used=used.get(name, 0),
            updated_us=now_us,
        )
        await rows.insert(db, placement.inventory, inventory)
    links = placement.provider_trait
    await rows.delete(db, links, links.c.provider_id == node_id)
    for trait in sorted(traits):
        if trait not in TRAITS:
            await _add_name(db, placement.trait, trait, now_us)
        await rows.insert(db, links, {"provider_id": node_id, "trait": trait})
    generation = provider["generation"] + 1
    await rows.update(
        db, placement.provider, node_id, {"generation": generation, "updated_us": now_us}
    )


async def withdraw(compute: Service, db: Connection, node_id: str) -> None:
    """Delete the provider of a node that is being deleted, with the claims on it."""
    table, allocations = placement.provider, placement.allocation.c
    if await rows.first_by(db, table, id=node_id, name=node_id):
        consumers = sa.select(allocations.consumer_id).where(allocations.provider_id == node_id)
        for consumer_id in await rows.fetch_values(db, consumers):
            await claims.release(db, compute, consumer_id)
        await rows.delete(db, table, table.c.id == node_id)


async def record_power(compute: Service, db: Connection, server: ServerRow, power: str) -> None:
    """Record a server's observed power state. An idle server becomes ACTIVE or SHUTOFF."""
    await servers.update(db, compute, server["id"], observed_power=power)
    is_stable = server["vm_state"] in {server_states.ACTIVE, server_states.STOPPED}
    if is_stable and not server["task_state"]:
        vm_state = server_states.ACTIVE if power == RUNNING else server_states.STOPPED
        await servers.update(db, compute, server["id"], vm_state=vm_state, power=power)
