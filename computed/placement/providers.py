"""Placement API `/resource_providers` and its subresources.

These are inventories, traits, aggregates, usages and allocations.
"""

from __future__ import annotations

from collections.abc import Sequence

import sqlalchemy as sa

from computed.placement.candidates import can_allocate, matches_group
from computed.placement.fault import DUPLICATE, IN_USE, CodedFault, concurrent_update
from computed.placement.query import (
    decode_request_body,
    load_provider_summary,
    parse_request_groups,
)
from computed.placement.schemas import (
    AddInventoryBody,
    AggregateIds,
    CreateProviderBody,
    InventoryFields,
    SetAggregatesBody,
    SetInventoriesBody,
    SetInventoryBody,
    SetTraitsBody,
    UpdateProviderBody,
)
from computed.placement.standard import CLASSES, TRAITS
from computed.schemas import INT_MAX
from computed.service import Service
from computed.tables import provider as tables
from computed.tables.provider import InventoryRow, ProviderRow
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.api.validation import validate
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

RULE = "placement:resource_providers"


async def get_provider(db: Connection, provider_id: str) -> ProviderRow:
    """Return a resource provider row, or raise Fault 404."""
    row = await rows.by_id(db, tables.provider, provider_id)
    if row is None:
        raise Fault(404, f"No resource provider with uuid {provider_id[:80]} found")
    return row


async def class_exists(db: Connection, name: str) -> bool:
    """Return True if a resource class exists."""
    table = tables.resource_class
    return name in CLASSES or await rows.count(db, table, table.c.name == name) > 0


async def check_traits_exist(db: Connection, names: Sequence[str]) -> None:
    """Raise Fault 400 if any of the traits does not exist."""
    table = tables.trait
    custom_traits = {row["name"] for row in await rows.fetch_all(db, sa.select(table))}
    missing = sorted(set(names) - custom_traits - set(TRAITS))
    if missing:
        raise bad_request(f"No such trait(s): {', '.join(missing)[:200]}.")


def render_inventory(row: InventoryRow) -> InventoryFields:
    """Return the API representation of an inventory."""
    return {
        "total": row["total"],
        "reserved": row["reserved"],
        "min_unit": row["min_unit"],
        "max_unit": row["max_unit"],
        "step_size": row["step_size"],
        "allocation_ratio": row["allocation_ratio"],
    }


def check_generation(row: ProviderRow, expected: int | None) -> None:
    """Raise Fault 409 if the caller's generation differs from the provider's."""
    if expected is not None and expected != row["generation"]:
        raise concurrent_update(f"Resource provider {row['id']}")


class Providers(Component[Service]):
    """Handlers for resource providers."""

    def routes(self) -> list[Route]:
        base_path, item_path = "/resource_providers", "/resource_providers/{provider_id}"
        inventories_path, inventory_path = (
            f"{item_path}/inventories",
            f"{item_path}/inventories/{{class_name}}",
        )
        rule, traits = f"{RULE}:inventories", f"{item_path}/traits"
        aggregates_path = f"{item_path}/aggregates"
        return [
            Route("GET", base_path, f"{RULE}:list", self.list),
            Route("POST", base_path, f"{RULE}:create", self.create, 201, CreateProviderBody),
            Route("GET", item_path, f"{RULE}:show", self.show),
            Route("PUT", item_path, f"{RULE}:update", self.update, 200, UpdateProviderBody),
            Route("DELETE", item_path, f"{RULE}:delete", self.delete, 204),
            Route("GET", inventories_path, f"{rule}:list", self.inventories),
            Route(
                "PUT",
                inventories_path,
                f"{rule}:update",
                self.set_inventories,
                200,
                SetInventoriesBody,
            ),
            Route(
                "POST",
                inventories_path,
                f"{rule}:create",
                self.add_inventory,
                201,
                AddInventoryBody,
            ),
            Route(
                "DELETE",
                inventories_path,
                f"{rule}:delete",
                self.clear_inventories,
                204,
                since=(1, 5),
            ),
            Route("GET", inventory_path, f"{rule}:show", self.inventory),
            Route(
                "PUT", inventory_path, f"{rule}:update", self.set_inventory, 200, SetInventoryBody
            ),
            Route("DELETE", inventory_path, f"{rule}:delete", self.remove_inventory, 204),
            Route("GET", f"{item_path}/usages", f"{RULE}:usages", self.usages),
            Route("GET", f"{item_path}/allocations", f"{RULE}:allocations:list", self.allocations),
            Route("GET", traits, f"{RULE}:traits:list", self.traits, since=(1, 6)),
            Route(
                "PUT", traits, f"{RULE}:traits:update", self.set_traits, 200, SetTraitsBody, (1, 6)
            ),
            Route("DELETE", traits, f"{RULE}:traits:delete", self.clear_traits, 204, since=(1, 6)),
            Route("GET", aggregates_path, f"{RULE}:aggregates:list", self.aggregates, since=(1, 1)),
            Route(
                "PUT",
                aggregates_path,
                f"{RULE}:aggregates:update",
                self.set_aggregates,
                since=(1, 1),
            ),
        ]

    def _render(self, call: ApiRequest, row: ProviderRow) -> JsonObject:
        version = call.microversion
        href = f"/placement/resource_providers/{row['id']}"
        names = ["self", "inventories", "usages"]
        names += ["aggregates"] if version >= (1, 1) else []
        names += ["traits"] if version >= (1, 6) else []
        names += ["allocations"] if version >= (1, 11) else []
        body: JsonObject = {
            "uuid": row["id"],
            "name": row["name"],
            "generation": row["generation"],
            "links": [{"rel": n, "href": href if n == "self" else f"{href}/{n}"} for n in names],
        }
        if version >= (1, 14):
            body["parent_provider_uuid"] = row["parent_id"]
            body["root_provider_uuid"] = row["root_id"]
        return body

    async def _increment_generation(
        self, db: Connection, row: ProviderRow, expected: int | None = None
    ) -> int:
        """Increment a provider's generation and return it; raise Fault 409 if stale."""
        check_generation(row, expected)
        generation = row["generation"] + 1
        changes: Partial[ProviderRow] = {
            "generation": generation,
            "updated_us": self._service.now_us(),
        }
        await rows.update(db, tables.provider, row["id"], changes)
        return generation

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the providers that match the query's filters."""
        call.allow()
        table = tables.provider
        where: list[sa.ColumnElement[bool]] = []
        for name, column in (("name", table.c.name), ("uuid", table.c.id)):
            if name in call.query:
                where.append(column == call.query.get(name))
        async with self._database.read() as db:
            if "in_tree" in call.query:
                root = await rows.by_id(db, table, call.query.get("in_tree") or "")
                where.append(table.c.root_id == (root["root_id"] if root else ""))
            provider_rows = await rows.fetch_all(
                db, sa.select(table).where(*where).order_by(table.c.created_us)
            )
            provider_rows = [
                row for row in provider_rows if await self._matches_query(db, call, row)
            ]
        return {"resource_providers": [self._render(call, row) for row in provider_rows]}

    async def _matches_query(self, db: Connection, call: ApiRequest, row: ProviderRow) -> bool:

        groups = parse_request_groups(call, numbered=False)
        if not groups:
            return True
        provider = await load_provider_summary(db, row)

        group = groups[0]
        return matches_group(provider, group) and all(
            can_allocate(provider, name, amount) for name, amount in group.resources.items()
        )

    async def create(self, call: ApiRequest) -> ApiResponse:
        call.allow()
        fields, now_us, table = (
            call.body_as(CreateProviderBody),
            self._service.now_us(),
            tables.provider,
        )
        parent_id = fields.get("parent_provider_uuid")
        provider_id = fields.get("uuid") or self._service.new_id()
        async with self._database.write() as db:
            root_id = provider_id
            if parent_id:
                parent = await rows.by_id(db, table, parent_id)
                if parent is None or parent_id == provider_id:
                    raise bad_request("parent provider does not exist")
                root_id = parent["root_id"]
            if await rows.count(
                db, table, (table.c.name == fields["name"]) | (table.c.id == provider_id)
            ):
                raise CodedFault(
                    409,
                    f"Conflicting resource provider name: {fields['name']} already exists.",
                    DUPLICATE,
                )
            row: ProviderRow = {
                "id": provider_id,
                "name": fields["name"],
                "generation": 0,
                "parent_id": parent_id,
                "root_id": root_id,
                "created_us": now_us,
                "updated_us": now_us,
            }
            await rows.insert(db, table, row)
        headers = (("Location", call.url("resource_providers", provider_id)),)
        if call.microversion >= (1, 20):
            return ApiResponse(self._render(call, row), 200, headers)
        return ApiResponse(None, 201, headers)

    async def _row(self, db: Connection, call: ApiRequest) -> ProviderRow:
        call.allow()
        return await get_provider(db, call.variables["provider_id"])

    async def show(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            return self._render(call, await self._row(db, call))

    async def update(self, call: ApiRequest) -> JsonObject:
        """Rename a provider."""
        fields, table = call.body_as(UpdateProviderBody), tables.provider
        async with self._database.write() as db:
            row = await self._row(db, call)
            parent_id = fields.get("parent_provider_uuid", row["parent_id"])
            if parent_id != row["parent_id"]:
                raise Fault(501, "Moving a provider to another parent is not supported.")
            conditions = (table.c.name == fields["name"], table.c.id != row["id"])
            if await rows.count(db, table, *conditions):
                raise CodedFault(
                    409,
                    f"Conflicting resource provider name: {fields['name']} already exists.",
                    DUPLICATE,
                )
            await rows.update(db, table, row["id"], {"name": fields["name"]})
        return self._render(call, {**row, "name": fields["name"]})

    async def delete(self, call: ApiRequest) -> None:
        """Delete a provider that has no allocations and no child providers."""
        table = tables.provider
        async with self._database.write() as db:
            row = await self._row(db, call)
            allocations = tables.allocation
            if await rows.count(db, allocations, allocations.c.provider_id == row["id"]):
                raise CodedFault(
                    409,
                    f"Unable to delete resource provider {row['id']}: Resource provider has "
                    "allocations.",
                    "placement.resource_provider.inuse",
                )
            if await rows.count(db, table, table.c.parent_id == row["id"]):
                raise CodedFault(
                    409,
                    f"Unable to delete parent resource provider {row['id']}: It has child "
                    "resource providers.",
                    "placement.resource_provider.cannot_delete_parent",
                )
            await rows.delete(db, table, table.c.id == row["id"])

    async def _inventories_by_class(
        self, db: Connection, provider_id: str
    ) -> dict[str, InventoryRow]:
        table = tables.inventory
        query = sa.select(table).where(table.c.provider_id == provider_id)
        inventory_rows = await rows.fetch_all(db, query.order_by(table.c.resource_class))
        return {row["resource_class"]: row for row in inventory_rows}

    async def inventories(self, call: ApiRequest) -> JsonObject:
        """List a provider's inventories."""
        async with self._database.read() as db:
            row = await self._row(db, call)
            by_class = await self._inventories_by_class(db, row["id"])
        return {
            "inventories": {
                name: render_inventory(inventory_row) for name, inventory_row in by_class.items()
            },
            "resource_provider_generation": row["generation"],
        }

    async def inventory(self, call: ApiRequest) -> JsonObject:
        """Show a provider's inventory of one resource class."""
        name = call.variables["class_name"]
        async with self._database.read() as db:
            row = await self._row(db, call)
            by_class = await self._inventories_by_class(db, row["id"])
        if name not in by_class:
            raise Fault(404, f"No inventory of class {name[:80]} for {row['id']}")
        return {
            **render_inventory(by_class[name]),
            "resource_provider_generation": row["generation"],
        }

    async def _replace_inventories(
        self,
        db: Connection,
        call: ApiRequest,
        row: ProviderRow,
        desired: dict[str, InventoryFields],
    ) -> None:
        """Replace all of a provider's inventories.

        Raises:
            Fault: 400 for invalid input, or 409 if a removed inventory is in use.
        """
        current = await self._inventories_by_class(db, row["id"])
        for name, inventory_row in current.items():
            if name not in desired:
                if inventory_row["used"]:
                    raise CodedFault(
                        409,
                        f"Inventory for '{name}' on resource provider '{row['id']}' in use.",
                        IN_USE,
                    )
                await rows.delete(
                    db, tables.inventory, tables.inventory.c.id == inventory_row["id"]
                )
        for name, fields in desired.items():
            if not await class_exists(db, name):
                raise bad_request(f"Unknown resource class {name[:80]}")
            inventory = self._inventory_row(call, row["id"], name, fields, current.get(name))
            if name in current:
                await rows.update(db, tables.inventory, inventory["id"], inventory)
            else:
                await rows.insert(db, tables.inventory, inventory)

    def _inventory_row(
        self,
        call: ApiRequest,
        provider_id: str,
        name: str,
        fields: InventoryFields,
        current: InventoryRow | None,
    ) -> InventoryRow:
        reserved = fields.get("reserved", 0)
        reserved_too_large = (
            reserved > fields["total"]
            if call.microversion >= (1, 26)
            else reserved >= fields["total"]
        )
        if reserved_too_large:
            raise bad_request(f"Invalid inventory for '{name}': the reserved value is too large.")
        return {
            "id": current["id"] if current else self._service.new_id(),
            "provider_id": provider_id,
            "resource_class": name,
            "used": current["used"] if current else 0,
            "total": fields["total"],
            "reserved": reserved,
            "min_unit": fields.get("min_unit", 1),
            "max_unit": fields.get("max_unit", INT_MAX),
            "step_size": fields.get("step_size", 1),
            "allocation_ratio": float(fields.get("allocation_ratio", 1.0)),
            "updated_us": self._service.now_us(),
        }

    async def set_inventories(self, call: ApiRequest) -> JsonObject:
        """Replace all of a provider's inventories."""
        body = call.body_as(SetInventoriesBody)
        async with self._database.write() as db:
            row = await self._row(db, call)
            generation = await self._increment_generation(
                db, row, body["resource_provider_generation"]
            )
            desired = validate(body["inventories"], dict[str, InventoryFields], "inventories")
            await self._replace_inventories(db, call, row, desired)
            by_class = await self._inventories_by_class(db, row["id"])
        return {
            "inventories": {
                name: render_inventory(inventory_row) for name, inventory_row in by_class.items()
            },
            "resource_provider_generation": generation,
        }

    async def _put_single_inventory(
        self,
        call: ApiRequest,
        name: str,
        fields: InventoryFields,
        expected: int | None,
        *,
        new: bool,
    ) -> JsonObject:
        async with self._database.write() as db:
            row = await self._row(db, call)
            current = await self._inventories_by_class(db, row["id"])
            if new == (name in current):
                raise Fault(
                    409 if new else 400,
                    f"An inventory of class {name[:80]} already exists."
                    if new
                    else f"No inventory of class {name[:80]} exists.",
                )
            generation = await self._increment_generation(db, row, expected)
            desired = {
                key: render_inventory(inventory_row) for key, inventory_row in current.items()
            } | {name: fields}
            await self._replace_inventories(db, call, row, desired)
            stored = (await self._inventories_by_class(db, row["id"]))[name]
        return {**render_inventory(stored), "resource_provider_generation": generation}

    async def add_inventory(self, call: ApiRequest) -> JsonObject:
        """Add an inventory of one resource class."""
        body = call.body_as(AddInventoryBody)
        name, expected = body["resource_class"], body.get("resource_provider_generation")
        return await self._put_single_inventory(call, name, body, expected, new=True)

    async def set_inventory(self, call: ApiRequest) -> JsonObject:
        """Update the inventory of one resource class."""
        body = call.body_as(SetInventoryBody)
        name, expected = call.variables["class_name"], body["resource_provider_generation"]
        return await self._put_single_inventory(call, name, body, expected, new=False)

    async def remove_inventory(self, call: ApiRequest) -> None:
        """Remove the inventory of one resource class."""
        name = call.variables["class_name"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            current = await self._inventories_by_class(db, row["id"])
            if name not in current:
                raise Fault(404, f"No inventory of class {name[:80]} found for delete")
            remaining = {
                key: render_inventory(inventory_row)
                for key, inventory_row in current.items()
                if key != name
            }
            await self._replace_inventories(db, call, row, remaining)
            await self._increment_generation(db, row)

    async def clear_inventories(self, call: ApiRequest) -> None:
        """Remove all of a provider's inventories."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await self._replace_inventories(db, call, row, {})
            await self._increment_generation(db, row)

    async def usages(self, call: ApiRequest) -> JsonObject:
        """Show a provider's usage of each resource class."""
        async with self._database.read() as db:
            row = await self._row(db, call)
            by_class = await self._inventories_by_class(db, row["id"])
        return {
            "resource_provider_generation": row["generation"],
            "usages": {name: inventory_row["used"] for name, inventory_row in by_class.items()},
        }

    async def allocations(self, call: ApiRequest) -> JsonObject:
        """List a provider's allocations by consumer."""
        table = tables.allocation
        async with self._database.read() as db:
            row = await self._row(db, call)
            allocation_rows = await rows.fetch_all(
                db, sa.select(table).where(table.c.provider_id == row["id"])
            )
            consumers = {
                consumer["id"]: consumer["generation"]
                for consumer in await rows.fetch_all(db, sa.select(tables.consumer))
            }
        by_consumer: JsonObject = {}
        for allocation in allocation_rows:
            entry = by_consumer.setdefault(allocation["consumer_id"], {"resources": {}})
            entry["resources"][allocation["resource_class"]] = allocation["used"]
            if call.microversion >= (1, 28):
                entry["consumer_generation"] = consumers.get(allocation["consumer_id"])
        return {"allocations": by_consumer, "resource_provider_generation": row["generation"]}

    async def _traits(self, db: Connection, provider_id: str) -> Sequence[str]:
        table = tables.provider_trait
        trait_rows = await rows.fetch_all(
            db, sa.select(table).where(table.c.provider_id == provider_id)
        )
        return sorted(row["trait"] for row in trait_rows)

    async def traits(self, call: ApiRequest) -> JsonObject:
        """List a provider's traits."""
        async with self._database.read() as db:
            row = await self._row(db, call)
            trait_names = await self._traits(db, row["id"])
        return {"traits": trait_names, "resource_provider_generation": row["generation"]}

    async def _put_traits(
        self, db: Connection, row: ProviderRow, trait_names: Sequence[str]
    ) -> None:
        table = tables.provider_trait
        await rows.delete(db, table, table.c.provider_id == row["id"])
        for name in trait_names:
            await rows.insert(db, table, {"provider_id": row["id"], "trait": name})

    async def set_traits(self, call: ApiRequest) -> JsonObject:
        """Replace all of a provider's traits."""
        body = call.body_as(SetTraitsBody)
        trait_names = sorted(body["traits"])
        async with self._database.write() as db:
            row = await self._row(db, call)
            await check_traits_exist(db, trait_names)
            generation = await self._increment_generation(
                db, row, body["resource_provider_generation"]
            )
            await self._put_traits(db, row, trait_names)
        return {"traits": trait_names, "resource_provider_generation": generation}

    async def clear_traits(self, call: ApiRequest) -> None:
        """Remove all of a provider's traits."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await self._increment_generation(db, row)
            await self._put_traits(db, row, [])

    async def _aggregates(self, db: Connection, provider_id: str) -> Sequence[str]:
        table = tables.provider_aggregate
        membership_rows = await rows.fetch_all(
            db, sa.select(table).where(table.c.provider_id == provider_id)
        )
        return sorted(row["aggregate_id"] for row in membership_rows)

    async def aggregates(self, call: ApiRequest) -> JsonObject:
        """List the aggregates that a provider belongs to."""
        async with self._database.read() as db:
            row = await self._row(db, call)
            body: JsonObject = {"aggregates": await self._aggregates(db, row["id"])}
        if call.microversion >= (1, 19):
            body["resource_provider_generation"] = row["generation"]
        return body

    async def set_aggregates(self, call: ApiRequest) -> JsonObject:
        """Replace a provider's aggregates; before 1.19 the body is a plain list."""
        payload = decode_request_body(call)
        has_generation = call.microversion >= (1, 19)
        if has_generation:
            fields = validate(payload, SetAggregatesBody)
            aggregate_ids, expected = fields["aggregates"], fields["resource_provider_generation"]
        else:
            aggregate_ids, expected = validate(payload, AggregateIds, "aggregates"), None
        table = tables.provider_aggregate
        async with self._database.write() as db:
            row = await self._row(db, call)
            generation = row["generation"]
            if has_generation:
                generation = await self._increment_generation(db, row, expected)
            await rows.delete(db, table, table.c.provider_id == row["id"])
            for name in aggregate_ids:
                await rows.insert(db, table, {"provider_id": row["id"], "aggregate_id": name})
        body: JsonObject = {"aggregates": sorted(aggregate_ids)}
        if has_generation:
            body["resource_provider_generation"] = generation
        return body
