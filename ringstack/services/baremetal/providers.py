"""The Placement resource providers of nodes.

A node with a resource class gets a provider when it first becomes available. The provider has one
unit of that class, which is reserved whenever a server cannot claim the node.
"""

from __future__ import annotations

import re

import sqlalchemy as sa

from computed.db import claims
from computed.placement.standard import TRAITS
from computed.service import Service as ComputeService
from computed.tables import provider as placement
from computed.tables.provider import InventoryRow, ProviderRow, TraitRow
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table
from ringstack.services.baremetal import states, tables
from ringstack.services.baremetal.tables import NodeRow


def class_of(node: NodeRow) -> str:
    """Return a node's resource class in Placement: `gpu.large` becomes `CUSTOM_GPU_LARGE`."""
    name = node["resource_class"]
    return "CUSTOM_" + re.sub("[^0-9A-Za-z]+", "_", name).upper() if name else ""


def obstacle_of(node: NodeRow) -> str:
    """Return the reason why no server can claim a node, or an empty string."""
    obstacles = {
        "the node is in use": node["instance_id"],
        f"the node is in state {node['provision_state']}": node["provision_state"]
        != states.AVAILABLE,
        "the node is in maintenance": node["maintenance"],
        "the node is retired": node["retired"],
    }
    return next((reason for reason, applies in obstacles.items() if applies), "")


async def _add_name(db: Connection, table: Table[TraitRow], name: str, now_us: int) -> None:
    if await rows.first_by(db, table, name=name) is None:
        await rows.insert(db, table, {"name": name, "updated_us": now_us})


async def publish(compute: ComputeService, db: Connection, node: NodeRow) -> None:
    """Create or update a node's provider, so that it matches the node."""
    node_id, resource_class, now_us = node["id"], class_of(node), compute.now_us()
    provider = await rows.by_id(db, placement.provider, node_id)
    if provider is None:
        if not resource_class or node["provision_state"] != states.AVAILABLE:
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
    reserved = int(bool(obstacle_of(node)))
    inventories = await rows.filter_by(db, placement.inventory, provider_id=node_id)
    traits = {row["trait"] for row in await rows.filter_by(db, tables.trait, node_id=node_id)}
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


async def withdraw(compute: ComputeService, db: Connection, node: NodeRow) -> None:
    """Delete the provider of a node that is being deleted, with the claims on it."""
    table, allocations = placement.provider, placement.allocation.c
    if await rows.first_by(db, table, id=node["id"], name=node["id"]):
        consumers = sa.select(allocations.consumer_id).where(allocations.provider_id == node["id"])
        for consumer_id in await rows.fetch_values(db, consumers):
            await claims.release(db, compute, consumer_id)
        await rows.delete(db, table, table.c.id == node["id"])
