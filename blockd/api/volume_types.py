"""The `/types` API: volume types and project access to them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Required, TypedDict

import sqlalchemy as sa

from blockd.api.handlers import TypeHandlers
from blockd.api.listing import (
    Listing,
    dictionary_filter,
    fetch_page,
    list_response,
    parse_query_boolean,
)
from blockd.db import volume_types
from blockd.fault import resource_not_found
from blockd.schemas import Specs
from blockd.tables.volume_type import VolumeTypeRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import Flag, Identifier, Name, ShortText
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, length, wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.table import Partial

TABLE = volume_types.TABLE
ACCESS = volume_types.ACCESS
NewVolumeType = TypedDict(
    "NewVolumeType",
    {
        "name": Required[Name],
        "description": ShortText | None,
        "is_public": Flag,
        "os-volume-type-access:is_public": Flag,
        "extra_specs": Specs | None,
    },
    total=False,
)
closed(NewVolumeType)
CREATE_BODY = wrapped("volume_type", NewVolumeType)


@closed
class VolumeTypeChanges(TypedDict, total=False):
    """The attributes of a volume type that can be updated."""

    name: Name | None
    description: Annotated[str, length(0, 4096)] | None
    is_public: Flag


UPDATE_BODY = wrapped("volume_type", VolumeTypeChanges)


@closed
class ProjectAccess(TypedDict):
    """The arguments of `addProjectAccess` and `removeProjectAccess`."""

    project: Identifier


LISTING = Listing(
    TABLE,
    by_name(TABLE.c.name),
    by_name(TABLE.c.id, TABLE.c.name, created_at=TABLE.c.created_us, updated_at=TABLE.c.updated_us),
)


def format_volume_type(call: ApiRequest, row: VolumeTypeRow) -> JsonObject:
    """Format a volume type, with only the extra specs that the caller may read."""
    body: JsonObject = {
        "id": row["id"],
        "name": row["name"],
        "description": row["description"],
        "is_public": row["is_public"],
        "os-volume-type-access:is_public": row["is_public"],
    }
    target = {"project_id": call.identity.project_id}
    if call.is_allowed("volume_extension:access_types_extra_specs", of=target):
        body["extra_specs"] = visible_extra_specs(call, row["extra_specs"])
    if call.is_allowed("volume_extension:access_types_qos_specs_id", of=target):
        body["qos_specs_id"] = row["qos_id"]
    return body


USER_VISIBLE_SPECS = (
    "RESKEY:availability_zones",
    "multiattach",
    "replication_enabled",
    "ringstack:retention_s",
)


def visible_extra_specs(call: ApiRequest, extra_specs: Specs) -> Specs:
    """Return the extra specs that the caller may read."""
    if call.is_allowed("volume_extension:types_extra_specs:read_sensitive"):
        return extra_specs
    return {name: extra_specs[name] for name in USER_VISIBLE_SPECS if name in extra_specs}


class VolumeTypes(TypeHandlers):
    """Handlers for volume types."""

    def routes(self) -> list[Route]:
        collection_path, item_path = "/types", "/types/{type_id}"
        rule, access = "volume_extension:type", "volume_extension:volume_type_access"
        actions = [
            Action(name, f"{access}:{name}", handler, 202, ProjectAccess)
            for name, handler in (
                ("addProjectAccess", self.add_project_access),
                ("removeProjectAccess", self.remove_project_access),
            )
        ]
        return [
            Route("GET", collection_path, f"{rule}_get_all", self.list),
            Route("POST", collection_path, f"{rule}_create", self.create, 200, CREATE_BODY),
            Route("GET", f"{collection_path}/default", f"{rule}_get", self.default),
            Route("GET", item_path, f"{rule}_get", self.show),
            Route("PUT", item_path, f"{rule}_update", self.update, 200, UPDATE_BODY),
            Route("DELETE", item_path, f"{rule}_delete", self.delete, 202),
            Route(
                "GET",
                f"{item_path}/os-volume-type-access",
                f"{access}:get_all_for_type",
                self.projects,
            ),
            Actions("POST", f"{item_path}/action", actions).route,
        ]

    def _authorize(self, call: ApiRequest) -> None:
        call.allow(of={"project_id": call.identity.project_id})

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the volume types that the caller may use.

        An administrator can use `is_public` to list private types or all types.
        """
        self._authorize(call)
        where = self._visibility_conditions(call)
        specs = dictionary_filter(call, "extra_specs") if call.microversion >= (3, 52) else {}
        async with self._database.read() as db:
            page = await fetch_page(db, call, LISTING, *where, extra_specs=specs)
        bodies = [format_volume_type(call, row) for row in page.rows]
        return list_response(call, "volume_types", page, bodies)

    def _visibility_conditions(self, call: ApiRequest) -> Sequence[sa.ColumnElement[bool]]:
        public = call.query.get("is_public")
        if call.is_allowed("context_is_admin"):
            if public is None:
                return [TABLE.c.is_public == sa.true()]
            if public.strip().lower() == "none":
                return []
            return [TABLE.c.is_public == sa.literal(parse_query_boolean(public, "is_public"))]
        granted_type_ids = sa.select(ACCESS.c.type_id).where(
            ACCESS.c.project_id == call.identity.project_id
        )
        return [sa.or_(TABLE.c.is_public == sa.true(), TABLE.c.id.in_(granted_type_ids))]

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a volume type."""
        self._authorize(call)
        attributes = call.body_as(NewVolumeType)
        public = attributes.get(
            "os-volume-type-access:is_public", attributes.get("is_public", True)
        )
        name = attributes["name"].strip()
        row: VolumeTypeRow = {
            "id": self._service.new_id(),
            "name": name,
            "description": attributes.get("description"),
            "is_public": public,
            "qos_id": None,
            "extra_specs": attributes.get("extra_specs") or {},
            "encryption": None,
            "created_us": self._service.now_us(),
            "updated_us": None,
        }
        async with self._database.write() as db:
            await volume_types.check_name_free(db, name)
            await rows.insert(db, TABLE, row)
        body = format_volume_type(call, row)
        body.pop("qos_specs_id", None)
        return {"volume_type": body}

    async def default(self, call: ApiRequest) -> JsonObject:
        """Show the volume type that is used when a create request specifies none."""
        self._authorize(call)
        async with self._database.read() as db:
            row = await volume_types.default_for(db, call.identity.project_id)
        return {"volume_type": format_volume_type(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a volume type."""
        async with self._database.read() as db:
            row = await self._get(db, call)
        return {"volume_type": format_volume_type(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update the name, description or visibility of a volume type."""
        attributes = call.body_as(VolumeTypeChanges)
        changes: Partial[VolumeTypeRow] = {}
        if (name := attributes.get("name")) is not None:
            changes["name"] = name.strip()
        if attributes.get("description") is not None:
            changes["description"] = attributes["description"]
        if "is_public" in attributes:
            changes["is_public"] = attributes["is_public"]
        if not changes:
            raise bad_request("Specify volume type name, description, is_public or a combination.")
        async with self._database.write() as db:
            row = await self._get(db, call)
            if "name" in changes:
                if row["name"] == volume_types.DEFAULT_NAME != changes["name"]:
                    raise bad_request("The default volume type cannot be renamed.")
                await volume_types.check_name_free(db, changes["name"], row["id"])
            await self._update(db, row["id"], changes)
        body = format_volume_type(call, {**row, **changes})
        for name in ("os-volume-type-access:is_public", "qos_specs_id"):
            body.pop(name, None)
        return {"volume_type": body}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a volume type that no volume uses."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            if await volume_types.in_use(db, row["id"]):
                raise bad_request(f"Volume Type {row['id']} deletion is not allowed: it is in use.")
            if row["name"] == volume_types.DEFAULT_NAME:
                raise bad_request("The default volume type cannot be deleted.")
            default = volume_types.DEFAULT
            if await rows.count(db, default, default.c.type_id == row["id"]):
                raise bad_request("The volume type is the default of a project.")
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])

    async def projects(self, call: ApiRequest) -> JsonObject:
        """List the projects that have access to a private volume type."""
        async with self._database.read() as db:
            row = await self._get(db, call)
            if row["is_public"]:
                raise resource_not_found("Access list of the public volume type", row["id"])
            access_rows = await rows.filter_by(db, ACCESS, type_id=row["id"])
        body = [
            {"volume_type_id": row["id"], "project_id": access_row["project_id"]}
            for access_row in access_rows
        ]
        return {"volume_type_access": body}

    async def add_project_access(self, call: ApiRequest) -> None:
        """Grant a project access to a private volume type."""
        project_id = call.body_as(ProjectAccess)["project"]
        async with self._database.write() as db:
            row = await self._get(db, call)
            if row["is_public"]:
                raise conflict("Type access modification is not applicable to public volume type.")
            if await volume_types.has_access(db, row, project_id):
                raise conflict("The project already has access to the volume type.")
            await rows.insert(db, ACCESS, {"type_id": row["id"], "project_id": project_id})

    async def remove_project_access(self, call: ApiRequest) -> None:
        """Revoke a project's access to a private volume type."""
        project_id = call.body_as(ProjectAccess)["project"]
        async with self._database.write() as db:
            row = await self._get(db, call)
            if row["is_public"]:
                raise conflict("Type access modification is not applicable to public volume type.")
            conditions = (ACCESS.c.type_id == row["id"], ACCESS.c.project_id == project_id)
            if not await rows.delete(db, ACCESS, *conditions):
                raise Fault(404, "The project has no access to the volume type.")
