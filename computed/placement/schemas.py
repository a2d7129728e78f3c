"""Body types of the Placement API. Pure.

Any integer is a valid generation. A mismatch returns 409, even for a value that no provider or
consumer ever had.
"""

from __future__ import annotations

from typing import Annotated, Any, NotRequired, Required, TypedDict

from computed.schemas import INT_MAX, PRINTABLE_NAME, NonEmptyText, PositiveNumber
from core.api.fields import UNIQUE, Uuid
from core.api.validation import between, closed, length, since
from core.json_types import JsonObject

Amount = Annotated[int, between(1, INT_MAX)]
ProviderName = Annotated[str, length(1, 200)]
AggregateIds = Annotated[list[Uuid], UNIQUE]


@closed
class CreateProviderBody(TypedDict, total=False):
    """The attributes of a new resource provider."""

    name: Required[Annotated[ProviderName, PRINTABLE_NAME]]
    uuid: Uuid
    parent_provider_uuid: Annotated[Uuid | None, since((1, 14))]


@closed
class UpdateProviderBody(TypedDict):
    """The attributes of a provider in an update."""

    name: ProviderName
    parent_provider_uuid: NotRequired[Uuid | None]


@closed
class InventoryFields(TypedDict, total=False):
    """The settings of one inventory."""

    total: Required[Amount]
    reserved: Annotated[int, between(0, INT_MAX)]
    min_unit: Amount
    max_unit: Amount
    step_size: Amount
    allocation_ratio: PositiveNumber


@closed
class AddInventoryBody(InventoryFields):
    """The body that adds an inventory."""

    resource_class: NonEmptyText
    resource_provider_generation: NotRequired[int]


@closed
class SetInventoryBody(InventoryFields):
    """The body that updates one inventory."""

    resource_provider_generation: int


@closed
class SetInventoriesBody(TypedDict):
    """The body that replaces all of a provider's inventories."""

    resource_provider_generation: int
    inventories: JsonObject  # Validated as `InventoryFields` by class, after the generation.


@closed
class SetTraitsBody(TypedDict):
    """The body that replaces a provider's traits."""

    resource_provider_generation: int
    traits: Annotated[list[NonEmptyText], UNIQUE]


@closed
class SetAggregatesBody(TypedDict):
    """The body that replaces a provider's aggregates, from microversion 1.19."""

    resource_provider_generation: int
    aggregates: AggregateIds


@closed
class CreateClassBody(TypedDict):
    """The name of a new resource class."""

    name: NonEmptyText


class ConsumerFields(TypedDict, total=False):
    """A consumer's owner, generation and allocations."""

    project_id: NonEmptyText
    user_id: NonEmptyText
    consumer_generation: int | None
    allocations: Any  # `ListedAllocations` before 1.12, then `Allocation` by provider ID.


class Allocation(TypedDict):
    """The amounts to allocate from one provider, by resource class."""

    resources: Annotated[dict[str, Amount], length(1)]


class ProviderReference(TypedDict):
    """The provider of a listed allocation."""

    uuid: Uuid


class ListedAllocation(Allocation):
    """An allocation in the list format before microversion 1.12."""

    resource_provider: ProviderReference


ListedAllocations = Annotated[list[ListedAllocation], length(1)]
