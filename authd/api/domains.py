"""Keystone API for `/v3/domains`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict

from authd.api import immutable
from authd.api.attributes import TagList, extra_attributes
from authd.api.resource import Resource, crud_routes
from authd.resource import domains, tags
from authd.tables.project import ProjectRow
from core.api.call import ApiRequest
from core.api.fields import NOT_EMPTY, Identifier, ShortName
from core.api.listing import collection, select_by_query
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.table import Partial

RESERVED = frozenset(
    {"name", "description", "enabled", "options", "tags", "is_domain", "explicit_domain_id"}
)


class _Optional(TypedDict, total=False):
    description: str | None
    enabled: bool
    options: immutable.OptionChanges
    tags: TagList
    explicit_domain_id: Identifier


class _NewDomain(_Optional):
    name: ShortName


class _DomainChanges(_Optional, total=False):
    name: ShortName


CREATE_BODY = wrapped("domain", _NewDomain)
UPDATE_BODY = wrapped("domain", _DomainChanges, NOT_EMPTY)


def render(call: ApiRequest, row: ProjectRow, tag_names: Sequence[str]) -> JsonObject:
    """Render a domain for a response."""
    return {
        **row["extra"],
        "id": row["id"],
        "name": row["name"],
        "description": row["description"],
        "enabled": row["enabled"],
        "tags": list(tag_names),
        "options": row["options"],
        "links": {"self": call.url("v3", "domains", row["id"])},
    }


def render_tagged(call: ApiRequest, row: tags.TaggedProject) -> JsonObject:
    """Render a domain whose tags have been loaded."""
    return render(call, row, row["tags"])


class Domains(Resource):
    """Operations on domains."""

    def routes(self) -> list[Route]:
        return crud_routes(self, "/v3/domains", "domain", CREATE_BODY, UPDATE_BODY)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List domains. A domain-scoped caller sees only that domain."""
        scope_domain_id = call.identity.domain_id
        call.allow(domain={"id": scope_domain_id})
        filters: Partial[ProjectRow] = {"is_domain": True}
        if scope_domain_id:
            filters["id"] = scope_domain_id
        async with self._database.read() as db:
            statement = select_by_query(domains.TABLE, call.query, "name", "enabled", **filters)
            domain_rows = await rows.fetch_all(db, statement.order_by(domains.TABLE.c.id))
            tagged = await tags.with_tags(db, domain_rows)
        return collection(call, "domains", tagged, render_tagged, "name", "description")

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a domain."""
        call.allow()
        attributes = call.body_as(_NewDomain)
        domain_id = attributes.get("explicit_domain_id") or self._service.new_id()
        row: ProjectRow = {
            **domains.new_row(domain_id, attributes["name"], attributes.get("description") or ""),
            "enabled": attributes.get("enabled", True),
            "options": immutable.merge_options({}, attributes.get("options", {})),
            "extra": extra_attributes(attributes, RESERVED),
        }
        async with self._database.write() as db:
            await domains.create(db, row)
            await tags.replace(db, row["id"], attributes.get("tags", []))
            tag_names = await tags.get_tags(db, row["id"])
        return {"domain": render(call, row, tag_names)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a domain."""
        async with self._database.read() as db:
            row = await domains.get(db, call.variables["domain_id"])
            tag_names = await tags.get_tags(db, row["id"])
        call.allow(domain={**row, "tags": tag_names})
        return {"domain": render(call, row, tag_names)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a domain."""
        attributes = call.body_as(_DomainChanges)
        # As in Keystone, this operation returns 404 to any caller.
        call.not_found_is_public = True
        async with self._database.write() as db:
            row = await domains.get(db, call.variables["domain_id"])
            call.allow(domain=row)
            immutable.check_update("domain", row, attributes)
            changes: Partial[ProjectRow] = {
                "name": attributes.get("name", row["name"]),
                "description": attributes.get("description", row["description"]) or "",
                "enabled": attributes.get("enabled", row["enabled"]),
                "options": immutable.merge_options(row["options"], attributes.get("options", {})),
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
            await domains.update(db, row, changes, self._service.now_us())
            if "tags" in attributes:
                await tags.replace(db, row["id"], attributes["tags"])
            tag_names = await tags.get_tags(db, row["id"])
        return {"domain": render(call, {**row, **changes}, tag_names)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a disabled domain and everything in it."""
        async with self._database.write() as db:
            row = await domains.get(db, call.variables["domain_id"])
            call.allow(domain=row)
            immutable.check_delete("domain", row)
            await domains.delete(db, row, self._service.now_us())
