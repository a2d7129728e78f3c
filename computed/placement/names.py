"""Placement APIs `/resource_classes` and `/traits`."""

from __future__ import annotations

from collections.abc import Sequence

import sqlalchemy as sa

from computed.placement.providers import class_exists
from computed.placement.schemas import CreateClassBody
from computed.placement.standard import CLASSES, CUSTOM, TRAITS
from computed.service import Service
from computed.tables import provider as tables
from computed.tables.provider import TraitRow
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table

NameTable = Table[TraitRow]  # `ResourceClassRow` has the same columns.


class ClassesAndTraits(Component[Service]):
    """Handlers for resource classes and traits."""

    def routes(self) -> list[Route]:
        base_path, item_path, rule = (
            "/resource_classes",
            "/resource_classes/{name}",
            "placement:resource_classes",
        )
        traits, trait_path, trait_rule = "/traits", "/traits/{name}", "placement:traits"
        return [
            Route("GET", base_path, f"{rule}:list", self.list_classes, since=(1, 2)),
            Route(
                "POST", base_path, f"{rule}:create", self.add_class, 201, CreateClassBody, (1, 2)
            ),
            Route("GET", item_path, f"{rule}:show", self.show_class, since=(1, 2)),
            Route("PUT", item_path, f"{rule}:update", self.ensure_class, 201, since=(1, 7)),
            Route("DELETE", item_path, f"{rule}:delete", self.delete_class, 204, since=(1, 2)),
            Route("GET", traits, f"{trait_rule}:list", self.list_traits, since=(1, 6)),
            Route("GET", trait_path, f"{trait_rule}:show", self.check_trait, 204, since=(1, 6)),
            Route("PUT", trait_path, f"{trait_rule}:update", self.ensure_trait, 201, since=(1, 6)),
            Route(
                "DELETE", trait_path, f"{trait_rule}:delete", self.delete_trait, 204, since=(1, 6)
            ),
        ]

    async def _list_names(
        self, db: Connection, table: NameTable, standard: Sequence[str]
    ) -> Sequence[str]:
        custom_rows = await rows.fetch_all(db, sa.select(table).order_by(table.c.name))
        return [*standard, *(row["name"] for row in custom_rows if row["name"] not in standard)]

    def _render_class(self, name: str) -> JsonObject:
        href = f"/placement/resource_classes/{name}"
        return {"name": name, "links": [{"rel": "self", "href": href}]}

    async def list_classes(self, call: ApiRequest) -> JsonObject:
        """List all resource classes."""
        call.allow()
        async with self._database.read() as db:
            class_names = await self._list_names(db, tables.resource_class, CLASSES)
        return {"resource_classes": [self._render_class(name) for name in class_names]}

    async def show_class(self, call: ApiRequest) -> JsonObject:
        call.allow()
        name = call.variables["name"]
        async with self._database.read() as db:
            if not await class_exists(db, name):
                raise Fault(404, f"No such resource class {name[:80]}.")
        return self._render_class(name)

    async def add_class(self, call: ApiRequest) -> ApiResponse:
        """Create a custom resource class."""
        call.allow()
        name = call.body_as(CreateClassBody)["name"]
        if not await self._create_if_missing(tables.resource_class, name):
            raise Fault(409, f"Conflicting resource class already exists: {name[:80]}")
        return ApiResponse(None, 201, (("Location", call.url("resource_classes", name)),))

    async def _create_if_missing(self, table: NameTable, name: str) -> bool:
        """Insert a custom name if it is missing, and return True if it was inserted.

        Raises:
            Fault: 400 if the name is not a valid custom name.
        """
        if not CUSTOM.fullmatch(name):
            raise bad_request(
                f"The name {name[:80]} must begin with CUSTOM_ and contain only A-Z, 0-9 and _."
            )
        async with self._database.write() as db:
            if await rows.count(db, table, table.c.name == name):
                return False
            await rows.insert(db, table, {"name": name, "updated_us": self._service.now_us()})
        return True

    async def ensure_class(self, call: ApiRequest) -> ApiResponse:
        """Create a custom resource class unless it already exists."""
        call.allow()
        name = call.variables["name"]
        if name in CLASSES:
            raise bad_request("A standard class cannot be changed.")
        created = await self._create_if_missing(tables.resource_class, name)
        return ApiResponse(
            None, 201 if created else 204, (("Location", call.url("resource_classes", name)),)
        )

    async def delete_class(self, call: ApiRequest) -> None:
        """Delete a custom resource class that no inventory uses."""
        call.allow()
        name, inventory_table = call.variables["name"], tables.inventory
        if name in CLASSES:
            raise bad_request("Cannot delete standard resource class")
        async with self._database.write() as db:
            if await rows.count(db, inventory_table, inventory_table.c.resource_class == name):
                raise Fault(409, f"Resource class {name[:80]} is in use.")
            table = tables.resource_class
            if not await rows.delete(db, table, table.c.name == name):
                raise Fault(404, f"No such resource class {name[:80]}.")

    async def list_traits(self, call: ApiRequest) -> JsonObject:
        """List traits, optionally filtered by `name` and `associated`."""
        call.allow()
        name_filter = call.query.get("name") or ""
        associated = call.query.get("associated")
        async with self._database.read() as db:
            trait_names = await self._list_names(db, tables.trait, TRAITS)
            table = tables.provider_trait
            used = {row["trait"] for row in await rows.fetch_all(db, sa.select(table))}
        trait_names = [*trait_names, *sorted(used - set(trait_names))]
        if name_filter.startswith("in:"):
            trait_names = [name for name in trait_names if name in name_filter[3:].split(",")]
        elif name_filter.startswith("startswith:"):
            trait_names = [name for name in trait_names if name.startswith(name_filter[11:])]
        elif name_filter:
            raise bad_request("Badly formatted name parameter.")
        if associated is not None:
            trait_names = [
                name for name in trait_names if (name in used) == (associated.lower() == "true")
            ]
        return {"traits": trait_names}

    async def check_trait(self, call: ApiRequest) -> None:
        """Check that a trait exists, or raise Fault 404."""
        call.allow()
        name = call.variables["name"]
        async with self._database.read() as db:
            if name not in await self._list_names(db, tables.trait, TRAITS):
                raise Fault(404, f"No such trait(s): {name[:80]}.")

    async def ensure_trait(self, call: ApiRequest) -> ApiResponse:
        """Create a custom trait unless it already exists."""
        call.allow()
        name = call.variables["name"]
        created = await self._create_if_missing(tables.trait, name)
        return ApiResponse(None, 201 if created else 204, (("Location", call.url("traits", name)),))

    async def delete_trait(self, call: ApiRequest) -> None:
        """Delete a custom trait that no provider has."""
        call.allow()
        name, provider_traits, table = call.variables["name"], tables.provider_trait, tables.trait
        if name in TRAITS:
            raise bad_request("Cannot delete standard traits")
        async with self._database.write() as db:
            if await rows.count(db, provider_traits, provider_traits.c.trait == name):
                raise Fault(409, f"The trait {name[:80]} is in use by a resource provider.")
            if not await rows.delete(db, table, table.c.name == name):
                raise Fault(404, f"No such trait(s): {name[:80]}.")
