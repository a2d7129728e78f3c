"""Keystone API for `/v3/domains`."""

from __future__ import annotations

from typing import Any

from authd.api import immutable
from authd.resource import domains, tags
from authd.service import Service
from core.api.call import ApiRequest
from core.api.listing import collection
from core.api.route import Route
from core.api.schema import (
    DESCRIPTION,
    ID,
    SHORT_NAME,
    Attributes,
    ObjectSchema,
    array,
    boolean,
    nullable,
    text,
)
from core.sql import rows
from core.sql.rows import Row

ATTRIBUTES: Attributes = {
    "name": SHORT_NAME,
    "description": nullable(DESCRIPTION),
    "enabled": boolean,
    "options": immutable.OPTIONS,
    "tags": array(text(1, 255, pattern="[^,/]*"), maximum=80, unique=True),
    "explicit_domain_id": ID,
}
CREATE = ObjectSchema({"domain": ObjectSchema(ATTRIBUTES, ["name"])}, ["domain"], more=False)
UPDATE = ObjectSchema(
    {"domain": ObjectSchema(ATTRIBUTES, min_properties=1)}, ["domain"], more=False
)
COLUMNS = frozenset({"name", "description", "enabled", "options"})
UNSETTABLE = frozenset({"id", "links", "tags", "is_domain", "explicit_domain_id"})


def render(call: ApiRequest, row: Row) -> dict[str, Any]:
    """Render a domain for a response."""
    return {
        **row["extra"],
        "id": row["id"],
        "name": row["name"],
        "description": row["description"],
        "enabled": row["enabled"],
        "tags": row.get("tags", []),
        "options": row["options"],
        "links": {"self": call.url("v3", "domains", row["id"])},
    }


class Domains:
    """Operations on domains."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        item_path = "/v3/domains/{domain_id}"
        return [
            Route("GET", "/v3/domains", "identity:list_domains", self.list),
            Route("POST", "/v3/domains", "identity:create_domain", self.create, 201, CREATE),
            Route("GET", item_path, "identity:get_domain", self.show),
            Route("PATCH", item_path, "identity:update_domain", self.update, 200, UPDATE),
            Route("DELETE", item_path, "identity:delete_domain", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List domains. A domain-scoped caller sees only that domain."""
        scope_domain_id = call.identity.domain_id
        call.allow(domain={"id": scope_domain_id})
        filters: Row = dict(call.query.exact("name"))
        if "enabled" in call.query:
            filters["enabled"] = call.query.flag("enabled")
        if scope_domain_id:
            filters["id"] = scope_domain_id
        async with self._database.read() as db:
            domain_rows = await rows.filter_by(db, domains.TABLE, is_domain=True, **filters)
            domain_rows = await tags.with_tags(db, domain_rows)
        return collection(call, "domains", domain_rows, render, "name", "description")

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a domain."""
        call.allow()
        attributes = call.part("domain")
        columns, extra = rows.split_extra(attributes, COLUMNS)
        row: Row = {
            "id": attributes.get("explicit_domain_id") or self._service.new_id(),
            "name": columns["name"],
            "description": columns.get("description") or "",
            "enabled": columns.get("enabled", True),
            "options": immutable.merge_options({}, columns.get("options", {})),
            "extra": {name: extra[name] for name in extra if name not in UNSETTABLE},
        }
        async with self._database.write() as db:
            await domains.create(db, row)
            await tags.replace(db, row["id"], attributes.get("tags", []))
            row["tags"] = await tags.get_tags(db, row["id"])
        return {"domain": render(call, row)}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show a domain."""
        async with self._database.read() as db:
            row = await domains.get(db, call.variables["domain_id"])
            row["tags"] = await tags.get_tags(db, row["id"])
        call.allow(domain=row)
        return {"domain": render(call, row)}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Update a domain."""
        attributes = call.part("domain")
        changes, extra = rows.split_extra(attributes, COLUMNS)
        # As in Keystone, this operation returns 404 to any caller.
        call.not_found_is_public = True
        async with self._database.write() as db:
            row = await domains.get(db, call.variables["domain_id"])
            call.allow(domain=row)
            immutable.check_update("domain", row, attributes)
            if "description" in changes:
                changes["description"] = changes["description"] or ""
            if "options" in changes:
                changes["options"] = immutable.merge_options(row["options"], changes["options"])
            new_extra = {name: extra[name] for name in extra if name not in UNSETTABLE}
            changes["extra"] = {**row["extra"], **new_extra}
            await domains.update(db, row, changes, self._service.now_us())
            if "tags" in attributes:
                await tags.replace(db, row["id"], attributes["tags"])
            changes["tags"] = await tags.get_tags(db, row["id"])
        return {"domain": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a disabled domain and everything in it."""
        async with self._database.write() as db:
            row = await domains.get(db, call.variables["domain_id"])
            call.allow(domain=row)
            immutable.check_delete("domain", row)
            await domains.delete(db, row, self._service.now_us())
