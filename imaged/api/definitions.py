"""Objects, properties and tags of a metadata namespace."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, forbidden
from core.api.route import Route
from core.api.validation import validate
from core.sql.database import Connection
from imaged.api.metadefs import get_authorized_namespace, render_object, validated_body
from imaged.metadefs import db as metadefs_db
from imaged.metadefs.bodies import Named, ObjectBody, PropertyBody, TagBody, TagsBody
from imaged.metadefs.db import DEFINITIONS, OBJECT, PROPERTY, TAG
from imaged.service import Service
from imaged.tables.metadef import DefinitionRow, NamespaceRow

NAMESPACE_PATH = "/v2/metadefs/namespaces/{namespace}"


class Definitions:
    """Base class with the operations shared by all metadata definition types."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    async def _list_definitions(
        self, call: ApiRequest, kind: str
    ) -> tuple[NamespaceRow, list[DefinitionRow]]:
        async with self._database.read() as db:
            namespace = await get_authorized_namespace(call, db)
            return namespace, await metadefs_db.list_definitions(db, namespace["id"], kind)

    async def _get_definition(
        self, call: ApiRequest, kind: str, name: str
    ) -> tuple[NamespaceRow, DefinitionRow]:
        async with self._database.read() as db:
            namespace = await get_authorized_namespace(call, db)
            return namespace, await metadefs_db.get_definition(db, namespace, kind, name)

    async def _create_definition(
        self, call: ApiRequest, kind: str, body: Named
    ) -> tuple[NamespaceRow, DefinitionRow]:
        async with self._database.write() as db:
            namespace = await get_authorized_namespace(call, db)
            return namespace, await self._add(db, namespace, kind, body)

    async def _add(
        self, db: Connection, namespace: NamespaceRow, kind: str, body: Named
    ) -> DefinitionRow:
        row = metadefs_db.new_definition(
            self._service.new_id(), namespace, kind, body, self._service.now_us()
        )
        await metadefs_db.create_definition(db, namespace, row)
        return row

    async def _replace_definition(
        self, call: ApiRequest, kind: str, name: str, body: Named
    ) -> tuple[NamespaceRow, DefinitionRow]:
        async with self._database.write() as db:
            namespace = await get_authorized_namespace(call, db)
            old = await metadefs_db.get_definition(db, namespace, kind, name)
            return namespace, await metadefs_db.replace_definition(
                db, namespace, old, body, self._service.now_us()
            )

    async def _delete_definition(self, call: ApiRequest, kind: str, name: str) -> None:
        async with self._database.write() as db:
            namespace = await get_authorized_namespace(call, db)
            _check_unprotected(namespace)
            row = await metadefs_db.get_definition(db, namespace, kind, name)
            await metadefs_db.delete_definitions(db, DEFINITIONS.c.id == row["id"])

    async def _delete_all_definitions(self, call: ApiRequest, kind: str) -> None:
        async with self._database.write() as db:
            namespace = await get_authorized_namespace(call, db, rule="delete_metadef_namespace")
            _check_unprotected(namespace)
            await metadefs_db.delete_all_definitions(db, namespace["id"], kind)


class Objects(Definitions):
    """Handlers for `/v2/metadefs/namespaces/{namespace}/objects`."""

    def routes(self) -> list[Route]:
        base_path, item_path = (
            f"{NAMESPACE_PATH}/objects",
            f"{NAMESPACE_PATH}/objects/{{object_name}}",
        )
        return [
            Route("GET", base_path, "get_metadef_objects", self.list),
            Route("POST", base_path, "add_metadef_object", self.create, 201),
            Route("DELETE", base_path, "delete_metadef_namespace", self.delete_all, 204),
            Route("GET", item_path, "get_metadef_object", self.show),
            Route("PUT", item_path, "modify_metadef_object", self.update),
            Route("DELETE", item_path, "delete_metadef_object", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List the namespace's objects."""
        namespace, definitions = await self._list_definitions(call, OBJECT)
        objects = [render_object(namespace["namespace"], row) for row in definitions]
        return {"objects": objects, "schema": "v2/schemas/metadefs/objects"}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one object."""
        namespace, row = await self._get_definition(call, OBJECT, call.variables["object_name"])
        return render_object(namespace["namespace"], row)

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create an object."""
        namespace, row = await self._create_definition(
            call, OBJECT, validated_body(call, ObjectBody)
        )
        return render_object(namespace["namespace"], row)

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Replace an object."""
        body = validated_body(call, ObjectBody)
        namespace, row = await self._replace_definition(
            call, OBJECT, call.variables["object_name"], body
        )
        return render_object(namespace["namespace"], row)

    async def delete(self, call: ApiRequest) -> None:
        """Delete an object."""
        await self._delete_definition(call, OBJECT, call.variables["object_name"])

    async def delete_all(self, call: ApiRequest) -> None:
        """Delete all objects in the namespace."""
        await self._delete_all_definitions(call, OBJECT)


class Properties(Definitions):
    """Handlers for `/v2/metadefs/namespaces/{namespace}/properties`."""

    def routes(self) -> list[Route]:
        base_path, item_path = (
            f"{NAMESPACE_PATH}/properties",
            f"{NAMESPACE_PATH}/properties/{{property_name}}",
        )
        return [
            Route("GET", base_path, "get_metadef_properties", self.list),
            Route("POST", base_path, "add_metadef_property", self.create, 201),
            Route("DELETE", base_path, "delete_metadef_namespace", self.delete_all, 204),
            Route("GET", item_path, "get_metadef_property", self.show),
            Route("PUT", item_path, "modify_metadef_property", self.update),
            Route("DELETE", item_path, "remove_metadef_property", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List the namespace's properties, keyed by name."""
        _, definitions = await self._list_definitions(call, PROPERTY)
        return {"properties": {row["name"]: row["body"] for row in definitions}}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one property. With `resource_type`, the name must carry that type's prefix."""
        name, kind = call.variables["property_name"], call.query.get("resource_type")
        if kind is not None:
            async with self._database.read() as db:
                namespace = await get_authorized_namespace(call, db)
                associations = await metadefs_db.list_associations(db, namespace["id"])
            prefix = next(
                (
                    association["prefix"]
                    for association in associations
                    if association["name"] == kind
                ),
                None,
            )
            if not prefix or not name.startswith(prefix):
                raise Fault(
                    404,
                    f"Property {name} does not start with the expected resource type "
                    f"association prefix of '{prefix}'.",
                )
            name = name.removeprefix(prefix)
        _, row = await self._get_definition(call, PROPERTY, name)
        return {"name": row["name"], **row["body"]}

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a property."""
        _, row = await self._create_definition(call, PROPERTY, validated_body(call, PropertyBody))
        return {"name": row["name"], **row["body"]}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Replace a property."""
        body = validated_body(call, PropertyBody)
        _, row = await self._replace_definition(
            call, PROPERTY, call.variables["property_name"], body
        )
        return {"name": row["name"], **row["body"]}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a property."""
        await self._delete_definition(call, PROPERTY, call.variables["property_name"])

    async def delete_all(self, call: ApiRequest) -> None:
        """Delete all properties in the namespace."""
        await self._delete_all_definitions(call, PROPERTY)


class MetadefTags(Definitions):
    """Handlers for `/v2/metadefs/namespaces/{namespace}/tags`."""

    def routes(self) -> list[Route]:
        base_path, item_path = f"{NAMESPACE_PATH}/tags", f"{NAMESPACE_PATH}/tags/{{tag_name}}"
        return [
            Route("GET", base_path, "get_metadef_tags", self.list),
            Route("POST", base_path, "add_metadef_tags", self.replace, 201),
            Route("DELETE", base_path, "delete_metadef_tags", self.delete_all, 204),
            Route("GET", item_path, "get_metadef_tag", self.show),
            Route("POST", item_path, "add_metadef_tag", self.create, 201),
            Route("PUT", item_path, "modify_metadef_tag", self.update),
            Route("DELETE", item_path, "delete_metadef_tag", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List the namespace's tags, newest first."""
        _, definitions = await self._list_definitions(call, TAG)
        return {"tags": [{"name": row["name"]} for row in reversed(definitions)]}

    async def replace(self, call: ApiRequest) -> ApiResponse:
        """Replace all tags, or add to them if `X-OpenStack-Append` is set."""
        body = validated_body(call, TagsBody)
        names = [tag["name"] for tag in body["tags"]]
        if len(set(names)) != len(names):
            raise bad_request("The request contains duplicate tags.")
        append = (call.request.header("x-openstack-append") or "").lower() in {"true", "1", "yes"}
        async with self._database.write() as db:
            namespace = await get_authorized_namespace(call, db)
            if not append:
                await metadefs_db.delete_all_definitions(db, namespace["id"], TAG)
            for name in names:
                await self._add(db, namespace, TAG, {"name": name})
        return ApiResponse({"tags": [{"name": name} for name in names]})

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one tag."""
        return _render_tag((await self._get_definition(call, TAG, call.variables["tag_name"]))[1])

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a tag."""
        body = validate({"name": call.variables["tag_name"]}, TagBody)
        return _render_tag((await self._create_definition(call, TAG, body))[1])

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Rename a tag."""
        body = validated_body(call, TagBody)
        return _render_tag(
            (await self._replace_definition(call, TAG, call.variables["tag_name"], body))[1]
        )

    async def delete(self, call: ApiRequest) -> None:
        """Delete a tag."""
        await self._delete_definition(call, TAG, call.variables["tag_name"])

    async def delete_all(self, call: ApiRequest) -> None:
        """Delete all tags in the namespace."""
        await self._delete_all_definitions(call, TAG)


def _render_tag(row: DefinitionRow) -> dict[str, Any]:
    return {"name": row["name"]}


def _check_unprotected(namespace: NamespaceRow) -> None:
    if namespace["protected"]:
        raise forbidden(
            f"Metadata definition namespace {namespace['namespace']} is protected and cannot be "
            "changed."
        )
