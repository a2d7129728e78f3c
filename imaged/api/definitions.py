"""Objects, properties and tags of a metadata namespace."""

from __future__ import annotations

from typing import Any, ClassVar

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.api.validation import validate
from core.sql import rows
from core.sql.database import Connection
from imaged.api.metadefs import (
    check_unprotected,
    get_authorized_namespace,
    prefix_for,
    render_object,
    validated_body,
)
from imaged.metadefs import db as metadefs_db
from imaged.metadefs.bodies import DefinitionBody, ObjectBody, PropertyBody, TagBody, TagsBody
from imaged.metadefs.db import DEFINITIONS, OBJECT, PROPERTY, TAG
from imaged.service import Handlers
from imaged.tables.metadef import DefinitionRow, NamespaceRow

NAMESPACE_PATH = "/v2/metadefs/namespaces/{namespace}"


class Definitions(Handlers):
    """Base class with the handlers shared by all metadata definition types."""

    kind: ClassVar[str]  # The path variable with a definition's name is `{kind}_name`.
    body_type: ClassVar[type[DefinitionBody]]

    def _render(self, namespace: NamespaceRow, row: DefinitionRow) -> dict[str, Any]:
        del namespace
        return {"name": row["name"], **row["body"]}

    async def _list(self, call: ApiRequest) -> tuple[NamespaceRow, list[DefinitionRow]]:
        async with self._database.read() as db:
            namespace = await get_authorized_namespace(call, db)
            return namespace, await metadefs_db.list_definitions(db, namespace["id"], self.kind)

    async def _requested_name(self, call: ApiRequest) -> str:
        return call.variables[f"{self.kind}_name"]

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one definition."""
        name = await self._requested_name(call)
        async with self._database.read() as db:
            namespace = await get_authorized_namespace(call, db)
            row = await metadefs_db.get_definition(db, namespace, self.kind, name)
        return self._render(namespace, row)

    async def _add(
        self, db: Connection, namespace: NamespaceRow, body: DefinitionBody
    ) -> DefinitionRow:
        service, now_us = self._service, self._service.now_us()
        return await metadefs_db.create_definition(db, service, namespace, self.kind, body, now_us)

    def _new_body(self, call: ApiRequest) -> DefinitionBody:
        return validated_body(call, self.body_type)

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a definition."""
        body = self._new_body(call)
        async with self._database.write() as db:
            namespace = await get_authorized_namespace(call, db)
            row = await self._add(db, namespace, body)
        return self._render(namespace, row)

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Replace and possibly rename a definition."""
        body, name = validated_body(call, self.body_type), call.variables[f"{self.kind}_name"]
        async with self._database.write() as db:
            namespace = await get_authorized_namespace(call, db)
            old = await metadefs_db.get_definition(db, namespace, self.kind, name)
            now_us = self._service.now_us()
            row = await metadefs_db.replace_definition(db, namespace, old, body, now_us)
        return self._render(namespace, row)

    async def delete(self, call: ApiRequest) -> None:
        """Delete a definition."""
        name = call.variables[f"{self.kind}_name"]
        async with self._database.write() as db:
            namespace = await get_authorized_namespace(call, db)
            check_unprotected(namespace)
            row = await metadefs_db.get_definition(db, namespace, self.kind, name)
            await rows.delete(db, DEFINITIONS, DEFINITIONS.c.id == row["id"])

    async def delete_all(self, call: ApiRequest) -> None:
        """Delete the namespace's definitions of this kind."""
        async with self._database.write() as db:
            namespace = await get_authorized_namespace(call, db, rule="delete_metadef_namespace")
            check_unprotected(namespace)
            await metadefs_db.delete_all_definitions(db, namespace["id"], self.kind)


class Objects(Definitions):
    """Handlers for `/v2/metadefs/namespaces/{namespace}/objects`."""

    kind, body_type = OBJECT, ObjectBody

    def routes(self) -> list[Route]:
        base_path = f"{NAMESPACE_PATH}/objects"
        item_path = base_path + "/{object_name}"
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
        namespace, definitions = await self._list(call)
        objects = [render_object(namespace["namespace"], row) for row in definitions]
        return {"objects": objects, "schema": "v2/schemas/metadefs/objects"}

    def _render(self, namespace: NamespaceRow, row: DefinitionRow) -> dict[str, Any]:
        return render_object(namespace["namespace"], row)


class Properties(Definitions):
    """Handlers for `/v2/metadefs/namespaces/{namespace}/properties`."""

    kind, body_type = PROPERTY, PropertyBody

    def routes(self) -> list[Route]:
        base_path = f"{NAMESPACE_PATH}/properties"
        item_path = base_path + "/{property_name}"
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
        _, definitions = await self._list(call)
        return {"properties": {row["name"]: row["body"] for row in definitions}}

    async def _requested_name(self, call: ApiRequest) -> str:
        """Return the property's name. With `resource_type`, it must carry that type's prefix."""
        name, resource_type = call.variables["property_name"], call.query.get("resource_type")
        if resource_type is None:
            return name
        async with self._database.read() as db:
            namespace = await get_authorized_namespace(call, db)
            associations = await metadefs_db.list_associations(db, namespace["id"])
        prefix = prefix_for(associations, resource_type)
        if not prefix or not name.startswith(prefix):
            raise Fault(
                404,
                f"Property {name} does not start with the expected resource type "
                f"association prefix of '{prefix}'.",
            )
        return name.removeprefix(prefix)


class MetadefTags(Definitions):
    """Handlers for `/v2/metadefs/namespaces/{namespace}/tags`."""

    kind, body_type = TAG, TagBody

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
        _, definitions = await self._list(call)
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
                await self._add(db, namespace, {"name": name})
        return ApiResponse({"tags": [{"name": name} for name in names]})

    def _new_body(self, call: ApiRequest) -> DefinitionBody:
        return validate({"name": call.variables["tag_name"]}, TagBody)
