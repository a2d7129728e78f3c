"""Parsing of Placement API queries, and loading of resource providers."""

from __future__ import annotations

import re
from typing import Any

import sqlalchemy as sa

from computed.placement.candidates import ProviderSummary, RequestGroup
from computed.scheduler.filters import Inventory
from computed.tables import provider as tables
from computed.tables.provider import InventoryRow, ProviderRow
from core.api.body import decode_json
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import UUID
from core.sql import rows
from core.sql.database import Connection

GROUP_PARAMETER = re.compile(r"(resources|required|member_of|in_tree)([a-zA-Z0-9_-]{0,64})")
AMOUNT_MAX = 2**31 - 1


def decode_request_body(call: ApiRequest) -> Any:
    """Decode a JSON request body that may be a list, or raise Fault 400."""
    try:
        return decode_json(call.raw)
    except ValueError:
        raise bad_request("Expecting to find valid JSON in the request body.") from None


def parse_resources(raw: str) -> dict[str, int]:
    """Parse a `resources` value such as `VCPU:2,MEMORY_MB:512`, or raise Fault 400."""
    amounts: dict[str, int] = {}
    for part in raw.split(","):
        name, separator, amount = part.partition(":")
        if (
            not separator
            or not amount.isdecimal()
            or len(amount) > 12
            or not 0 < int(amount) <= AMOUNT_MAX
            or not name
        ):
            raise bad_request(
                "Badly formed resources parameter. Expected resources query string parameter "
                f"in form: ?resources=VCPU:2,MEMORY_MB:1024. Got: {raw[:80]}."
            )
        amounts[name] = int(amount)
    return amounts


def _parse_required(raw: str) -> tuple[list[frozenset[str]], set[str]]:
    """Parse a `required` query value, such as `A,!B` or `in:A,B`.

    Return a list of trait sets and the forbidden traits. One trait from each set is required.
    """
    if raw.startswith("in:"):
        return [frozenset(raw[3:].split(","))], set()
    required: list[frozenset[str]] = []
    forbidden: set[str] = set()
    for name in raw.split(","):
        if not name.strip("!"):
            raise bad_request(f"Invalid query string parameters: required '{raw[:80]}'")
        if name.startswith("!"):
            forbidden.add(name[1:])
        else:
            required.append(frozenset({name}))
    return required, forbidden


def _parse_member_of(raw: str) -> tuple[list[frozenset[str]], set[str]]:
    """Parse a `member_of` query value, such as `in:UUID,UUID` or `!UUID`.

    Return a list of aggregate sets and the forbidden aggregates. Membership in one aggregate from
    each set is required.
    """
    negated = raw.startswith("!")
    ids = raw.removeprefix("!").removeprefix("in:").split(",")
    if not all(UUID.fullmatch(aggregate_id) for aggregate_id in ids):
        raise bad_request(
            f"Expected 'member_of' parameter to contain valid UUID(s). Got: {raw[:80]}"
        )
    return ([], set(ids)) if negated else ([frozenset(ids)], set())


def parse_request_groups(call: ApiRequest, *, numbered: bool = True) -> list[RequestGroup]:
    """Parse the request groups of a query, or raise Fault 400."""
    by_suffix: dict[str, RequestGroup] = {}
    for field, value in call.query.fields:
        match = GROUP_PARAMETER.fullmatch(field)
        if match is None or (match[2] and not numbered):
            continue
        group = by_suffix.get(match[2]) or RequestGroup(match[2], {})
        if match[1] == "resources":
            group = group._replace(resources=parse_resources(value))
        elif match[1] == "required":
            required, forbidden = _parse_required(value)
            group = group._replace(
                required=(*group.required, *required), forbidden=group.forbidden | forbidden
            )
        elif match[1] == "member_of":
            member_of, forbidden = _parse_member_of(value)
            group = group._replace(
                member_of=(*group.member_of, *member_of),
                not_member_of=group.not_member_of | forbidden,
            )
        else:
            group = group._replace(in_tree=value if numbered else "")
        by_suffix[match[2]] = group
    return list(by_suffix.values())


async def load_provider_summary(db: Connection, row: ProviderRow) -> ProviderSummary:
    """Load one provider with its inventories, traits and aggregates."""
    return (await load_provider_summaries(db, row["id"]))[0]


async def load_provider_summaries(db: Connection, only: str = "") -> list[ProviderSummary]:
    """Load all providers, or the one with ID `only`, with inventories, traits and aggregates."""

    def where(column: sa.Column[Any]) -> list[sa.ColumnElement[bool]]:
        return [column == only] if only else []

    inventory, traits, aggregates = (
        tables.inventory,
        tables.provider_trait,
        tables.provider_aggregate,
    )
    inventories: dict[str, list[InventoryRow]] = {}
    for record in await rows.fetch_all(
        db, sa.select(inventory).where(*where(inventory.c.provider_id))
    ):
        inventories.setdefault(record["provider_id"], []).append(record)
    traits_by_provider: dict[str, set[str]] = {}
    for trait in await rows.fetch_all(db, sa.select(traits).where(*where(traits.c.provider_id))):
        traits_by_provider.setdefault(trait["provider_id"], set()).add(trait["trait"])
    aggregates_by_provider: dict[str, set[str]] = {}
    for member in await rows.fetch_all(
        db, sa.select(aggregates).where(*where(aggregates.c.provider_id))
    ):
        aggregates_by_provider.setdefault(member["provider_id"], set()).add(member["aggregate_id"])
    table = tables.provider
    return [
        ProviderSummary(
            row["id"],
            row["root_id"],
            row["parent_id"],
            {
                inventory_row["resource_class"]: Inventory(
                    inventory_row["total"],
                    inventory_row["used"],
                    inventory_row["reserved"],
                    inventory_row["allocation_ratio"],
                    inventory_row["max_unit"],
                )
                for inventory_row in inventories.get(row["id"], ())
            },
            {
                inventory_row["resource_class"]: inventory_row["min_unit"]
                for inventory_row in inventories.get(row["id"], ())
            },
            {
                inventory_row["resource_class"]: inventory_row["step_size"]
                for inventory_row in inventories.get(row["id"], ())
            },
            frozenset(traits_by_provider.get(row["id"], ())),
            frozenset(aggregates_by_provider.get(row["id"], ())),
        )
        for row in await rows.fetch_all(db, sa.select(table).where(*where(table.c.id)))
    ]
