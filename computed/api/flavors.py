"""Flavor API (`/flavors`), including extra specs and access to private flavors."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Annotated, Required, TypedDict

import sqlalchemy as sa

from computed.api import listing
from computed.api.base import Resource
from computed.api.paths import links, with_project_variants
from computed.db import flavors
from computed.rules import API
from computed.schemas import (
    NonEmptyText,
    NonNegativeInteger,
    PositiveInteger,
    PositiveNumber,
    TrimmedName,
)
from computed.tables.flavor import FlavorRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import Flag, ShortText
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import check, closed, coerce, length, matches, since, validate, wrapped
from core.api.visibility import is_admin
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import Page, SortKey, fetch_page
from core.sql.table import Partial

TABLE, ACCESS = flavors.TABLE, flavors.ACCESS
SPEC_KEY = re.compile(r"[a-zA-Z0-9_:. -]{1,255}")


def _to_number(value: object) -> object:
    with suppress(ValueError):
        return float(value) if isinstance(value, str) else value
    return value


def _check_spec_key(key: str) -> None:
    if not SPEC_KEY.fullmatch(key):
        raise bad_request(
            "Key Names can only contain alphanumeric characters, periods, dashes, "
            f"underscores, colons and spaces. '{key[:80]}'"
        )


def _number_to_text(value: object) -> object:
    return str(value) if type(value) in {int, float} else value


FlavorId = Annotated[NonEmptyText, matches(r"[a-zA-Z0-9_.][a-zA-Z0-9_. -]*(?<! )")]
FlavorDescription = Annotated[str, length(0, 65535)]
ExtraSpecs = dict[
    Annotated[str, check(_check_spec_key)], Annotated[ShortText, coerce(_number_to_text)]
]
_FlavorExtensions = TypedDict(
    "_FlavorExtensions",
    {"OS-FLV-EXT-DATA:ephemeral": NonNegativeInteger, "os-flavor-access:is_public": Flag},
    total=False,
)


@closed
class NewFlavor(_FlavorExtensions, total=False):
    """The attributes of a new flavor."""

    name: Required[TrimmedName]
    ram: Required[PositiveInteger]
    vcpus: Required[PositiveInteger]
    disk: Required[NonNegativeInteger]
    id: FlavorId | int | None
    swap: NonNegativeInteger
    rxtx_factor: Annotated[PositiveNumber, coerce(_to_number)]
    description: Annotated[FlavorDescription | None, since((2, 55))]


@closed
class FlavorChanges(TypedDict):
    """The attributes that an update can change."""

    description: FlavorDescription | None


CREATE_FLAVOR_BODY = wrapped("flavor", NewFlavor)
UPDATE_FLAVOR_BODY = wrapped("flavor", FlavorChanges)


@closed
class SpecsBody(TypedDict):
    """The body that adds extra specs."""

    extra_specs: ExtraSpecs


@closed
class AccessArguments(TypedDict):
    """The project that gains or loses access to a flavor."""

    tenant: NonEmptyText


SORT_COLUMNS = by_name(
    TABLE.c.id,
    TABLE.c.name,
    TABLE.c.vcpus,
    TABLE.c.ephemeral_gb,
    TABLE.c.rxtx_factor,
    TABLE.c.disabled,
    TABLE.c.description,
    flavorid=TABLE.c.id,
    memory_mb=TABLE.c.ram_mb,
    root_gb=TABLE.c.disk_gb,
    swap=TABLE.c.swap_mb,
    is_public=TABLE.c.public,
    created_at=TABLE.c.created_us,
    updated_at=TABLE.c.created_us,
    vcpu_weight=TABLE.c.vcpus,
)


def render_flavor(call: ApiRequest, row: FlavorRow) -> JsonObject:
    """Return the detailed API representation of a flavor."""
    body: JsonObject = {
        "id": row["id"],
        "name": row["name"],
        "ram": row["ram_mb"],
        "disk": row["disk_gb"],
        "swap": row["swap_mb"] or ("" if call.microversion < (2, 75) else 0),
        "OS-FLV-EXT-DATA:ephemeral": row["ephemeral_gb"],
        "OS-FLV-DISABLED:disabled": row["disabled"],
        "vcpus": row["vcpus"],
        "os-flavor-access:is_public": row["public"],
        "rxtx_factor": row["rxtx_factor"],
        "links": links(call, "flavors", row["id"]),
    }
    if call.microversion >= (2, 55):
        body["description"] = row["description"]
    if call.microversion >= (2, 61) and call.is_allowed(
        f"{API}os-flavor-extra-specs:index", of={"project_id": call.identity.project_id}
    ):
        body["extra_specs"] = row["extra_specs"]
    return body


class Flavors(Resource):
    """Handlers for flavors."""

    def routes(self) -> list[Route]:
        base_path, item_path = "/flavors", "/flavors/{flavor_id}"
        manage, extra = f"{API}os-flavor-manage", f"{API}os-flavor-extra-specs"
        specs_path, spec_path = f"{item_path}/os-extra_specs", f"{item_path}/os-extra_specs/{{key}}"
        access = f"{API}os-flavor-access"
        actions = [
            Action(
                "addTenantAccess",
                f"{access}:add_tenant_access",
                self.add_access,
                200,
                AccessArguments,
            ),
            Action(
                "removeTenantAccess",
                f"{access}:remove_tenant_access",
                self.remove_access,
                200,
                AccessArguments,
            ),
        ]
        return with_project_variants(
            [
                Route("GET", base_path, f"{API}flavors", self.list),
                Route("GET", f"{base_path}/detail", f"{API}flavors", self.detail),
                Route("POST", base_path, f"{manage}:create", self.create, 200, CREATE_FLAVOR_BODY),
                Route("GET", item_path, f"{API}flavors", self.show),
                Route(
                    "PUT",
                    item_path,
                    f"{manage}:update",
                    self.update,
                    200,
                    UPDATE_FLAVOR_BODY,
                    since=(2, 55),
                ),
                Route("DELETE", item_path, f"{manage}:delete", self.delete, 202),
                Route("GET", specs_path, f"{extra}:index", self.list_specs),
                Route("POST", specs_path, f"{extra}:create", self.add_specs, 200, SpecsBody),
                Route("GET", spec_path, f"{extra}:show", self.show_spec),
                Route("PUT", spec_path, f"{extra}:update", self.set_spec, 200, JsonObject),
                Route("DELETE", spec_path, f"{extra}:delete", self.remove_spec),
                Route("GET", f"{item_path}/os-flavor-access", access, self.list_access),
                Actions("POST", f"{item_path}/action", actions).route,
            ]
        )

    async def _get_visible_flavor(self, db: Connection, call: ApiRequest) -> FlavorRow:
        row = await flavors.get(db, call.variables["flavor_id"])
        if not is_admin(call) and not await flavors.may_use(db, row, call.identity.project_id):
            raise Fault(404, f"Flavor {row['id']} could not be found.")
        return row

    def _conditions(self, call: ApiRequest) -> list[sa.ColumnElement[bool]]:
        conditions: list[sa.ColumnElement[bool]] = []
        for name, column in (("minRam", TABLE.c.ram_mb), ("minDisk", TABLE.c.disk_gb)):
            raw = call.query.get(name)
            if raw is not None:
                if not re.fullmatch(r"-?[0-9]{1,12}", raw):
                    raise bad_request(f"Invalid {name} filter [{raw[:80]}]")
                conditions.append(column >= int(raw))
        is_public = call.query.get("is_public")
        if not is_admin(call):
            conditions.append(flavors.visible_to(call.identity.project_id))
        elif is_public is None:
            conditions.append(TABLE.c.public)
        elif is_public.lower() != "none":
            conditions.append(TABLE.c.public == listing.parse_boolean(is_public, "is_public"))
        return conditions

    async def _page(self, call: ApiRequest) -> Page[FlavorRow]:
        call.allow(of={"project_id": call.identity.project_id})
        key = call.query.get("sort_key") or "flavorid"
        direction = call.query.get("sort_dir") or "asc"
        if key not in SORT_COLUMNS or direction not in {"asc", "desc"}:
            raise bad_request(f"Invalid sort: {key[:80]} {direction[:80]}")
        order = SortKey(SORT_COLUMNS[key], direction == "desc"), SortKey(TABLE.c.id)
        statement = sa.select(TABLE).where(*self._conditions(call))
        return await fetch_page(self._database, statement, listing.page_request(call, *order))

    async def list(self, call: ApiRequest) -> JsonObject:
        """List flavors with their names and links."""
        page = await self._page(call)
        summaries = []
        for row in page.rows:
            item: JsonObject = {
                "id": row["id"],
                "name": row["name"],
                "links": links(call, "flavors", row["id"]),
            }
            if call.microversion >= (2, 55):
                item["description"] = row["description"]
            summaries.append(item)
        return {"flavors": summaries} | listing.next_link(call, "flavors_links", page)

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List flavors with all fields."""
        page = await self._page(call)
        body: JsonObject = {"flavors": [render_flavor(call, row) for row in page.rows]}
        return body | listing.next_link(call, "flavors_links", page)

    async def create(self, call: ApiRequest) -> JsonObject:
        call.allow()
        fields = call.body_as(NewFlavor)
        requested_id = fields.get("id")
        row = flavors.new_row(
            self._service,
            self._service.new_id() if requested_id in {None, "auto"} else str(requested_id),
            fields["name"],
            ram_mb=fields["ram"],
            vcpus=fields["vcpus"],
            disk_gb=fields["disk"],
            ephemeral_gb=fields.get("OS-FLV-EXT-DATA:ephemeral", 0),
            swap_mb=fields.get("swap", 0),
            rxtx_factor=float(fields.get("rxtx_factor", 1.0)),
            public=fields.get("os-flavor-access:is_public", True),
            description=fields.get("description"),
        )
        async with self._database.write() as db:
            if await rows.by_id(db, TABLE, row["id"]) is not None:
                raise conflict(f"Flavor with ID {row['id']} already exists.")
            if await rows.count(db, TABLE, TABLE.c.name == row["name"]):
                raise conflict(f"Flavor with name {row['name']} already exists.")
            await rows.insert(db, TABLE, row)
        return {"flavor": render_flavor(call, row)}

    async def _grant(self, db: Connection, flavor: str, project_id: str) -> None:
        await rows.insert(db, ACCESS, {"flavor_id": flavor, "project_id": project_id})

    async def show(self, call: ApiRequest) -> JsonObject:
        call.allow(of={"project_id": call.identity.project_id})
        async with self._database.read() as db:
            return {"flavor": render_flavor(call, await self._get_visible_flavor(db, call))}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Change a flavor's description."""
        call.allow()
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            row["description"] = call.body_as(FlavorChanges)["description"]
            await rows.update(db, TABLE, row["id"], {"description": row["description"]})
        return {"flavor": render_flavor(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a flavor. Existing servers keep the values they were created with."""
        call.allow()
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])

    async def list_specs(self, call: ApiRequest) -> JsonObject:
        """List a flavor's extra specs."""
        call.allow(of={"project_id": call.identity.project_id})
        async with self._database.read() as db:
            return {"extra_specs": (await self._get_visible_flavor(db, call))["extra_specs"]}

    async def add_specs(self, call: ApiRequest) -> JsonObject:
        """Add or overwrite extra specs."""
        call.allow()
        new_specs = call.body_as(SpecsBody)["extra_specs"]
        await self._write_specs(call, new_specs)
        return {"extra_specs": new_specs}

    async def _write_specs(self, call: ApiRequest, new_specs: dict[str, str]) -> None:
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            changes: Partial[FlavorRow] = {"extra_specs": {**row["extra_specs"], **new_specs}}
            await rows.update(db, TABLE, row["id"], changes)

    async def show_spec(self, call: ApiRequest) -> JsonObject:
        """Show one extra spec."""
        call.allow(of={"project_id": call.identity.project_id})
        key = call.variables["key"]
        async with self._database.read() as db:
            extra_specs = (await self._get_visible_flavor(db, call))["extra_specs"]
        if key not in extra_specs:
            raise Fault(404, f"Flavor has no extra specs with key {key[:80]}.")
        return {key: extra_specs[key]}

    async def set_spec(self, call: ApiRequest) -> JsonObject:
        """Set one extra spec."""
        call.allow()
        key = call.variables["key"]
        new_specs = validate(call.body, ExtraSpecs, "extra_specs")
        if list(new_specs) != [key]:
            raise bad_request("Request body and URI mismatch")
        await self._write_specs(call, new_specs)
        return new_specs

    async def remove_spec(self, call: ApiRequest) -> None:
        """Remove one extra spec."""
        call.allow()
        key = call.variables["key"]
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            if key not in row["extra_specs"]:
                raise Fault(404, f"Flavor {row['id']} has no extra specs with key {key[:80]}.")
            remaining = {name: value for name, value in row["extra_specs"].items() if name != key}
            await rows.update(db, TABLE, row["id"], {"extra_specs": remaining})

    async def _render_access_list(self, db: Connection, row: FlavorRow) -> JsonObject:
        access_rows = await rows.fetch_all(
            db,
            sa.select(ACCESS).where(ACCESS.c.flavor_id == row["id"]).order_by(ACCESS.c.project_id),
        )
        return {
            "flavor_access": [
                {"flavor_id": row["id"], "tenant_id": access_row["project_id"]}
                for access_row in access_rows
            ]
        }

    async def list_access(self, call: ApiRequest) -> JsonObject:
        """List the projects that may use a private flavor."""
        call.allow()
        async with self._database.read() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            if row["public"]:
                raise Fault(404, "Access list not available for public flavors.")
            return await self._render_access_list(db, row)

    async def add_access(self, call: ApiRequest) -> JsonObject:
        """Grant a project access to a flavor."""
        call.allow()
        project_id = call.body_as(AccessArguments)["tenant"]
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            if row["public"] and call.microversion >= (2, 7):
                raise conflict("Can not add access to a public flavor.")
            conditions = (ACCESS.c.flavor_id == row["id"], ACCESS.c.project_id == project_id)
            if await rows.count(db, ACCESS, *conditions):
                raise conflict(
                    f"Flavor access already exists for flavor {row['id']} and project "
                    f"{project_id[:80]} combination."
                )
            await self._grant(db, row["id"], project_id)
            return await self._render_access_list(db, row)

    async def remove_access(self, call: ApiRequest) -> JsonObject:
        """Revoke a project's access to a flavor."""
        call.allow()
        project_id = call.body_as(AccessArguments)["tenant"]
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            conditions = (ACCESS.c.flavor_id == row["id"], ACCESS.c.project_id == project_id)
            if not await rows.delete(db, ACCESS, *conditions):
                raise Fault(
                    404, f"Flavor access not found for {row['id']} / {project_id[:80]} combination."
                )
            return await self._render_access_list(db, row)
