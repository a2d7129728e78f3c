"""Metadata definitions: `/v2/metadefs/namespaces` and `…/resource_types`.

A private namespace is visible only to its project and to administrators.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, forbidden
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import T, validate
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import RowFilter, fetch_page
from core.timestamps import format_seconds
from imaged import listing
from imaged.api.body import json_object
from imaged.metadefs import db as metadefs_db
from imaged.metadefs.bodies import AssociationBody, NamespaceBody
from imaged.metadefs.db import COLUMNS, NAMESPACES, OBJECT, PROPERTY, TAG
from imaged.service import Handlers
from imaged.tables.metadef import AssociationRow, DefinitionRow, NamespaceRow

READ_ONLY = ("self", "schema", "created_at", "updated_at")
SORT_KEYS = by_name(
    NAMESPACES.c.namespace,
    NAMESPACES.c.id,
    created_at=NAMESPACES.c.created_us,
    updated_at=NAMESPACES.c.updated_us,
)


def validated_body(call: ApiRequest, body_type: type[T]) -> T:
    """Return the JSON body after validating it against `body_type`.

    Raises:
        Fault: 400 if the body is invalid, or 403 if it sets a read-only attribute.
    """
    body = json_object(call)
    for name in READ_ONLY:
        if name in body:
            raise forbidden(f"Attribute '{name}' is read-only.")
    return validate(body, body_type)


def policy_target(row: NamespaceRow) -> JsonObject:
    """Return the policy target for a namespace."""
    return {"project_id": row["owner"], "visibility": row["visibility"]}


async def get_authorized_namespace(
    call: ApiRequest, db: Connection, *, rule: str | None = None
) -> NamespaceRow:
    """Return the namespace in the path after enforcing a rule; raise Fault 403 or 404."""
    call.not_found_is_public = True
    row = await metadefs_db.get_namespace(db, call.variables["namespace"])
    if not call.is_allowed("get_metadef_namespace", policy_target(row)):
        raise metadefs_db.namespace_not_found(row["namespace"])
    name = rule or call.route.rule
    if not call.is_allowed(name, policy_target(row)):
        raise forbidden(f"You are not authorized to complete {name} action.")
    call.allow(name, policy_target(row))
    return row


def check_unprotected(row: NamespaceRow, outcome: str = "changed") -> None:
    """Raise Fault 403 if a namespace is protected."""
    if row["protected"]:
        raise forbidden(
            f"Metadata definition namespace {row['namespace']} is protected and "
            f"cannot be {outcome}."
        )


def prefix_for(associations: Sequence[AssociationRow], resource_type: str | None) -> str | None:
    """Return the prefix of property names for a resource type, or None if there is none."""
    return next((row["prefix"] for row in associations if row["name"] == resource_type), None)


def render_namespace(row: NamespaceRow) -> dict[str, Any]:
    """Return the API representation of a namespace, without its contents."""
    attributes = {name: row[name] for name in COLUMNS if row[name] is not None}
    return {
        **attributes,
        "created_at": format_seconds(row["created_us"]),
        "updated_at": format_seconds(row["updated_us"]),
        "self": f"/v2/metadefs/namespaces/{row['namespace']}",
        "schema": "/v2/schemas/metadefs/namespace",
    }


def render_association(row: AssociationRow) -> dict[str, Any]:
    """Return the API representation of a resource type association."""
    attributes = {name: row[name] for name in ("name", "prefix", "properties_target")}
    return {
        **{name: value for name, value in attributes.items() if value is not None},
        "created_at": format_seconds(row["created_us"]),
        "updated_at": format_seconds(row["updated_us"]),
    }


def render_object(namespace: str, row: DefinitionRow) -> dict[str, Any]:
    """Return the API representation of a metadata object."""
    return {
        "name": row["name"],
        "required": [],
        "properties": {},
        **row["body"],
        "created_at": format_seconds(row["created_us"]),
        "updated_at": format_seconds(row["updated_us"]),
        "self": f"/v2/metadefs/namespaces/{namespace}/objects/{row['name']}",
        "schema": "/v2/schemas/metadefs/object",
    }


class Namespaces(Handlers):
    """Handlers for namespaces and their resource type associations."""

    def routes(self) -> list[Route]:
        base_path, namespace_path = "/v2/metadefs/namespaces", "/v2/metadefs/namespaces/{namespace}"
        types = f"{namespace_path}/resource_types"
        add, remove = (f"{verb}_metadef_resource_type_association" for verb in ("add", "remove"))
        return [
            Route("GET", base_path, "get_metadef_namespaces", self.list),
            Route("POST", base_path, "add_metadef_namespace", self.create, 201),
            Route("GET", namespace_path, "get_metadef_namespace", self.show),
            Route("PUT", namespace_path, "modify_metadef_namespace", self.update),
            Route("DELETE", namespace_path, "delete_metadef_namespace", self.delete, 204),
            Route("GET", "/v2/metadefs/resource_types", "list_metadef_resource_types", self.types),
            Route("GET", types, "get_metadef_resource_type", self.associations),
            Route("POST", types, add, self.associate, 201),
            Route("DELETE", f"{types}/{{name}}", remove, self.dissociate, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """Return a page of the namespaces visible to the caller."""
        call.allow(None, {"project_id": call.identity.project_id})
        query = call.query
        visibility = query.get("visibility")
        if visibility not in {None, "", "public", "private"}:
            raise bad_request(f"Invalid visibility value: {str(visibility)[:80]}")
        requested_types = [name for name in (query.get("resource_types") or "").split(",") if name]
        request = listing.page_request(query, SORT_KEYS)._replace(
            unknown_marker=metadefs_db.namespace_not_found
        )
        associations_by_id: dict[str, Sequence[AssociationRow]] = {}

        async def read_associations(db: Connection, batch: Sequence[NamespaceRow]) -> None:
            for row in batch:
                associations_by_id[row["id"]] = await metadefs_db.list_associations(db, row["id"])

        def accepts(row: NamespaceRow) -> bool:
            types = {association["name"] for association in associations_by_id[row["id"]]}
            return (
                call.is_allowed("get_metadef_namespace", policy_target(row))
                and visibility in {None, "", row["visibility"]}
                and (not requested_types or not types.isdisjoint(requested_types))
            )

        row_filter = RowFilter(accepts, read_associations)
        is_marker = NAMESPACES.c.namespace == request.marker
        page = await fetch_page(
            self._database, sa.select(NAMESPACES), request, row_filter, is_marker=is_marker
        )
        items = []
        for row in page.rows:
            types = list(map(render_association, associations_by_id[row["id"]]))
            extra = {"resource_type_associations": types} if types else {}
            items.append({**render_namespace(row), **extra})
        return {"namespaces": items} | listing.page_links(
            query, "metadefs/namespaces", page, "namespace"
        )

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Create a namespace together with its definitions."""
        body = validated_body(call, NamespaceBody)
        call.allow(None, {"project_id": call.identity.project_id})
        async with self._database.write() as db:
            row = await metadefs_db.create(db, self._service, body, owner=call.identity.project_id)
        parts = ("resource_type_associations", "properties", "objects", "tags")
        response_body: JsonObject = {
            **render_namespace(row),
            **{name: value for name, value in body.items() if name in parts},
        }
        return ApiResponse(response_body, headers=(("Location", response_body["self"]),))

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return a namespace and its contents.

        With `resource_type`, property names get that type's prefix.
        """
        async with self._database.read() as db:
            row = await get_authorized_namespace(call, db)
            types = await metadefs_db.list_associations(db, row["id"])
            objects = await metadefs_db.list_definitions(db, row["id"], OBJECT)
            properties = await metadefs_db.list_definitions(db, row["id"], PROPERTY)
            tags = await metadefs_db.list_definitions(db, row["id"], TAG)
        prefix = prefix_for(types, call.query.get("resource_type")) or ""
        body = render_namespace(row)
        if objects:
            body["objects"] = [
                _prefixed(render_object(row["namespace"], object_row), prefix)
                for object_row in objects
            ]
        if properties:
            body["properties"] = {
                prefix + property_row["name"]: property_row["body"] for property_row in properties
            }
        if types:
            body["resource_type_associations"] = list(map(render_association, types))
        if tags:
            body["tags"] = [{"name": tag["name"]} for tag in tags]
        return body

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Replace a namespace's attributes, leaving its contents unchanged."""
        body = validated_body(call, NamespaceBody)
        async with self._database.write() as db:
            row = await get_authorized_namespace(call, db)
            row = await metadefs_db.update_namespace(db, row, body, self._service.now_us())
        return render_namespace(row)

    async def delete(self, call: ApiRequest) -> None:
        """Delete a namespace and its contents."""
        async with self._database.write() as db:
            row = await get_authorized_namespace(call, db)
            check_unprotected(row, "deleted")
            await rows.delete(db, metadefs_db.NAMESPACES, metadefs_db.NAMESPACES.c.id == row["id"])

    async def types(self, call: ApiRequest) -> dict[str, Any]:
        """List all known resource types."""
        call.allow(None, {"project_id": call.identity.project_id, "visibility": "public"})
        async with self._database.read() as db:
            names = await metadefs_db.resource_types(db)
        timestamp = format_seconds(0)
        return {
            "resource_types": [
                {"name": name, "created_at": timestamp, "updated_at": timestamp} for name in names
            ]
        }

    async def associations(self, call: ApiRequest) -> dict[str, Any]:
        """List a namespace's resource type associations."""
        async with self._database.read() as db:
            row = await get_authorized_namespace(call, db)
            association_rows = await metadefs_db.list_associations(db, row["id"])
        return {"resource_type_associations": list(map(render_association, association_rows))}

    async def associate(self, call: ApiRequest) -> dict[str, Any]:
        """Associate a namespace with a resource type."""
        body = validated_body(call, AssociationBody)
        async with self._database.write() as db:
            row = await get_authorized_namespace(call, db)
            association = await metadefs_db.associate(
                db, self._service, row, body, self._service.now_us()
            )
        return render_association(association)

    async def dissociate(self, call: ApiRequest) -> None:
        """Remove a namespace's association with a resource type."""
        async with self._database.write() as db:
            row = await get_authorized_namespace(call, db)
            check_unprotected(row)
            if not await metadefs_db.dissociate(db, row["id"], call.variables["name"]):
                raise Fault(404, f"Failed to find resource type {call.variables['name']} to delete")


def _prefixed(definition: dict[str, Any], prefix: str) -> dict[str, Any]:
    return {
        **definition,
        "properties": {prefix + name: value for name, value in definition["properties"].items()},
        "required": [prefix + name for name in definition["required"]],
    }
