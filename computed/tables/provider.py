"""Placement tables: resource providers, their inventories and allocations.

An inventory's `used` is the sum of its allocations, updated in the same transaction. The scheduler
therefore reads one row per host and class instead of summing thousands of allocations.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from computed.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, column, define_table, reference


class ProviderRow(TypedDict):
    """A resource provider, such as a compute host."""

    id: Id
    name: Annotated[Name, column(unique=True)]
    generation: int
    parent_id: str | None
    root_id: Indexed
    created_us: int
    updated_us: int


provider = define_table("compute_provider", metadata, ProviderRow)


class InventoryRow(TypedDict):
    """A provider's capacity and usage of one resource class."""

    id: Id
    provider_id: Annotated[str, reference("compute_provider.id", index=True)]
    resource_class: Name
    total: int
    reserved: int
    min_unit: int
    max_unit: int
    step_size: int
    allocation_ratio: float
    used: int
    updated_us: int


inventory = define_table(
    "compute_inventory",
    metadata,
    InventoryRow,
    sa.UniqueConstraint("provider_id", "resource_class"),
)


class ConsumerRow(TypedDict):
    """A holder of allocations, such as a server or a migration."""

    id: Id
    project_id: Annotated[Name, column(index=True)]
    user_id: Name
    kind: Name | None
    generation: int
    updated_us: int


consumer = define_table("compute_consumer", metadata, ConsumerRow)


class AllocationRow(TypedDict):
    """A consumer's claim on one resource class of a provider."""

    id: Id
    consumer_id: Indexed
    provider_id: Annotated[str, reference("compute_provider.id", index=True)]
    resource_class: Name
    used: int
    updated_us: int


allocation = define_table("compute_allocation", metadata, AllocationRow)


class TraitRow(TypedDict):
    """A custom trait."""

    name: Annotated[Name, column(primary_key=True)]
    updated_us: int


trait = define_table("compute_trait", metadata, TraitRow)


class ProviderTraitRow(TypedDict):
    """A trait that a provider has."""

    provider_id: Annotated[str, reference("compute_provider.id", primary_key=True)]
    trait: Annotated[Name, column(primary_key=True)]


provider_trait = define_table("compute_provider_trait", metadata, ProviderTraitRow)


class ProviderAggregateRow(TypedDict):
    """A provider's membership in a Placement aggregate."""

    provider_id: Annotated[str, reference("compute_provider.id", primary_key=True)]
    aggregate_id: Id


provider_aggregate = define_table("compute_provider_aggregate", metadata, ProviderAggregateRow)


class ResourceClassRow(TypedDict):
    """A custom resource class."""

    name: Annotated[Name, column(primary_key=True)]
    updated_us: int


resource_class = define_table("compute_resource_class", metadata, ResourceClassRow)
