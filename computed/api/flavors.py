"""Flavor API (`/flavors`), including extra specs and access to private flavors."""

from __future__ import annotations

import math
import re
from typing import Any

import sqlalchemy as sa

from computed.access import is_admin
from computed.api import listing
from computed.api.paths import links, with_project_variants
from computed.db import flavors
from computed.schemas import INT_MAX, as_bool, flag, integer, single_key_body, trimmed_name
from computed.service import Service
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.route import Route
from core.api.schema import ObjectSchema, any_object, invalid_field, nullable, text
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

API = "os_compute_api:"
TABLE, ACCESS = flavors.TABLE, flavors.ACCESS
ID = re.compile(r"[\w.][\w. -]{0,254}", re.ASCII)
SPEC_KEY = re.compile(r"[a-zA-Z0-9_:. -]{1,255}")
FACTOR_MAX = 3.40282e38


def validate_factor(value: Any, where: str) -> None:
    """Validate a flavor's `rxtx_factor`: a number greater than 0 and at most `FACTOR_MAX`."""
    try:
        number = float(value)
    except (TypeError, ValueError):
        raise invalid_field(where, value, "is not a number") from None
    if isinstance(value, bool) or not math.isfinite(number) or not 0 < number <= FACTOR_MAX:
        raise invalid_field(where, value, "is not a positive number")


def validate_flavor_id(value: Any, where: str) -> None:
    """Validate a flavor ID, which is a string or an integer."""
    if isinstance(value, int) and not isinstance(value, bool):
        return
    if not isinstance(value, str) or not ID.fullmatch(value) or value.strip() != value:
        raise invalid_field(where, value, "is not a flavor id")


def validate_extra_specs(value: Any, where: str) -> None:
    """Validate extra specs.

    Keys consist of letters, digits, spaces and `_:.-`. Values are strings or numbers of at most 255
    characters.
    """
    any_object(value, where)
    for key, item in value.items():
        if not SPEC_KEY.fullmatch(key):
            raise bad_request(
                "Key Names can only contain alphanumeric characters, periods, dashes, "
                f"underscores, colons and spaces. '{key[:80]}'"
            )
        if (
            isinstance(item, bool)
            or not isinstance(item, (str, int, float))
            or len(str(item)) > 255
        ):
            raise invalid_field(f"{where}.{key}", item, "is not a string of at most 255 characters")


NEW_FLAVOR = ObjectSchema(
    {
        "name": trimmed_name,
        "id": nullable(validate_flavor_id),
        "ram": integer(1, INT_MAX),
        "vcpus": integer(1, INT_MAX),
        "disk": integer(0, INT_MAX),
        "OS-FLV-EXT-DATA:ephemeral": integer(0, INT_MAX),
        "swap": integer(0, INT_MAX),
        "rxtx_factor": validate_factor,
        "os-flavor-access:is_public": flag,
        "description": nullable(text(0, 65535)),
    },
    ["name", "ram", "vcpus", "disk"],
    more=False,
)
CREATE = single_key_body("flavor", NEW_FLAVOR)
UPDATE = single_key_body(
    "flavor", ObjectSchema({"description": nullable(text(0, 65535))}, ["description"], more=False)
)
SPECS = single_key_body("extra_specs", validate_extra_specs)
PROJECT = ObjectSchema({"tenant": text(1, 255)}, ["tenant"], more=False)
SORT_COLUMNS = {
    "flavorid": "id",
    "id": "id",
    "name": "name",
    "memory_mb": "ram_mb",
    "vcpus": "vcpus",
    "root_gb": "disk_gb",
    "ephemeral_gb": "ephemeral_gb",
    "swap": "swap_mb",
    "rxtx_factor": "rxtx_factor",
    "is_public": "public",
    "disabled": "disabled",
    "created_at": "created_us",
    "updated_at": "created_us",
    "description": "description",
    "vcpu_weight": "vcpus",
}


def render_flavor(call: ApiRequest, row: Row) -> dict[str, Any]:
    """Return the detailed API representation of a flavor."""
    body: dict[str, Any] = {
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


class Flavors:
    """Handlers for flavors."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        base_path, item_path = "/flavors", "/flavors/{flavor_id}"
        manage, extra = f"{API}os-flavor-manage", f"{API}os-flavor-extra-specs"
        specs_path, spec_path = f"{item_path}/os-extra_specs", f"{item_path}/os-extra_specs/{{key}}"
        access = f"{API}os-flavor-access"
        actions = [
            Action("addTenantAccess", f"{access}:add_tenant_access", self.add_access, 200, PROJECT),
            Action(
                "removeTenantAccess",
                f"{access}:remove_tenant_access",
                self.remove_access,
                200,
                PROJECT,
            ),
        ]
        return with_project_variants(
            [
                Route("GET", base_path, f"{API}flavors", self.list),
                Route("GET", f"{base_path}/detail", f"{API}flavors", self.detail),
                Route("POST", base_path, f"{manage}:create", self.create, 200, CREATE),
                Route("GET", item_path, f"{API}flavors", self.show),
                Route(
                    "PUT", item_path, f"{manage}:update", self.update, 200, UPDATE, since=(2, 55)
                ),
                Route("DELETE", item_path, f"{manage}:delete", self.delete, 202),
                Route("GET", specs_path, f"{extra}:index", self.list_specs),
                Route("POST", specs_path, f"{extra}:create", self.add_specs, 200, SPECS),
                Route("GET", spec_path, f"{extra}:show", self.show_spec),
                Route("PUT", spec_path, f"{extra}:update", self.set_spec, 200, any_object),
                Route("DELETE", spec_path, f"{extra}:delete", self.remove_spec),
                Route("GET", f"{item_path}/os-flavor-access", access, self.list_access),
                Actions("POST", f"{item_path}/action", actions).route,
            ]
        )

    async def _get_visible_flavor(self, db: Connection, call: ApiRequest) -> Row:
        row = await flavors.get(db, call.variables["flavor_id"])
        if not is_admin(call) and not await flavors.may_use(db, row, call.identity.project_id):
            raise Fault(404, f"Flavor {row['id']} could not be found.")
        return row

    def _conditions(self, call: ApiRequest) -> list[sa.ColumnElement[bool]]:
        conditions: list[sa.ColumnElement[bool]] = []
        for name, column in (("minRam", "ram_mb"), ("minDisk", "disk_gb")):
            raw = call.query.get(name)
            if raw is not None:
                if not re.fullmatch(r"-?[0-9]{1,12}", raw):
                    raise bad_request(f"Invalid {name} filter [{raw[:80]}]")
                conditions.append(TABLE.c[column] >= int(raw))
        is_public = call.query.get("is_public")
        if not is_admin(call):
            conditions.append(flavors.visible_to(call.identity.project_id))
        elif is_public is None:
            conditions.append(TABLE.c.public)
        elif is_public.lower() != "none":
            conditions.append(TABLE.c.public == listing.parse_boolean(is_public, "is_public"))
        return conditions

    async def _page(self, call: ApiRequest) -> listing.Page:
        call.allow(of={"project_id": call.identity.project_id})
        key = call.query.get("sort_key") or "flavorid"
        direction = call.query.get("sort_dir") or "asc"
        if key not in SORT_COLUMNS or direction not in {"asc", "desc"}:
            raise bad_request(f"Invalid sort: {key[:80]} {direction[:80]}")
        column = TABLE.c[SORT_COLUMNS[key]]
        order = [column.asc() if direction == "asc" else column.desc(), TABLE.c.id.asc()]
        statement = sa.select(TABLE).where(*self._conditions(call)).order_by(*order)
        async with self._database.read() as db:
            return listing.paginate(call, await rows.fetch_all(db, statement))

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List flavors with their names and links."""
        page = await self._page(call)
        summaries = []
        for row in page.rows:
            item = {
                "id": row["id"],
                "name": row["name"],
                "links": links(call, "flavors", row["id"]),
            }
            if call.microversion >= (2, 55):
                item["description"] = row["description"]
            summaries.append(item)
        return {"flavors": summaries} | listing.next_link(call, "flavors_links", page)

    async def detail(self, call: ApiRequest) -> dict[str, Any]:
        """List flavors with all fields."""
        page = await self._page(call)
        body: dict[str, Any] = {"flavors": [render_flavor(call, row) for row in page.rows]}
        return body | listing.next_link(call, "flavors_links", page)

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        call.allow()
        fields = call.part("flavor")
        if "description" in fields and call.microversion < (2, 55):
            raise bad_request(
                "Additional properties are not allowed ('description' was unexpected)"
            )
        requested_id = fields.get("id")
        row = flavors.new_row(
            self._service,
            self._service.new_id() if requested_id in {None, "auto"} else str(requested_id),
            fields["name"],
            ram_mb=int(fields["ram"]),
            vcpus=int(fields["vcpus"]),
            disk_gb=int(fields["disk"]),
            ephemeral_gb=int(fields.get("OS-FLV-EXT-DATA:ephemeral") or 0),
            swap_mb=int(fields.get("swap") or 0),
            rxtx_factor=float(fields.get("rxtx_factor") or 1.0),
            public=as_bool(fields.get("os-flavor-access:is_public", True)),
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

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        call.allow(of={"project_id": call.identity.project_id})
        async with self._database.read() as db:
            return {"flavor": render_flavor(call, await self._get_visible_flavor(db, call))}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Change a flavor's description."""
        call.allow()
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            changes = {"description": call.part("flavor")["description"]}
            await rows.update(db, TABLE, row["id"], changes)
        return {"flavor": render_flavor(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a flavor. Existing servers keep the values they were created with."""
        call.allow()
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])

    async def list_specs(self, call: ApiRequest) -> dict[str, Any]:
        """List a flavor's extra specs."""
        call.allow(of={"project_id": call.identity.project_id})
        async with self._database.read() as db:
            return {"extra_specs": (await self._get_visible_flavor(db, call))["extra_specs"]}

    async def add_specs(self, call: ApiRequest) -> dict[str, Any]:
        """Add or overwrite extra specs."""
        call.allow()
        new_specs = {key: str(value) for key, value in call.part("extra_specs").items()}
        await self._write_specs(call, new_specs)
        return {"extra_specs": new_specs}

    async def _write_specs(self, call: ApiRequest, new_specs: dict[str, str]) -> None:
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            changes = {"extra_specs": {**row["extra_specs"], **new_specs}}
            await rows.update(db, TABLE, row["id"], changes)

    async def show_spec(self, call: ApiRequest) -> dict[str, Any]:
        """Show one extra spec."""
        call.allow(of={"project_id": call.identity.project_id})
        key = call.variables["key"]
        async with self._database.read() as db:
            extra_specs = (await self._get_visible_flavor(db, call))["extra_specs"]
        if key not in extra_specs:
            raise Fault(404, f"Flavor has no extra specs with key {key[:80]}.")
        return {key: extra_specs[key]}

    async def set_spec(self, call: ApiRequest) -> dict[str, Any]:
        """Set one extra spec."""
        call.allow()
        key = call.variables["key"]
        validate_extra_specs(call.body, "extra_specs")
        if list(call.body) != [key]:
            raise bad_request("Request body and URI mismatch")
        new_specs = {key: str(call.body[key])}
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

    async def _render_access_list(self, db: Connection, row: Row) -> dict[str, Any]:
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

    async def list_access(self, call: ApiRequest) -> dict[str, Any]:
        """List the projects that may use a private flavor."""
        call.allow()
        async with self._database.read() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            if row["public"]:
                raise Fault(404, "Access list not available for public flavors.")
            return await self._render_access_list(db, row)

    async def add_access(self, call: ApiRequest) -> dict[str, Any]:
        """Grant a project access to a flavor."""
        call.allow()
        project_id = call.body["addTenantAccess"]["tenant"]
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

    async def remove_access(self, call: ApiRequest) -> dict[str, Any]:
        """Revoke a project's access to a flavor."""
        call.allow()
        project_id = call.body["removeTenantAccess"]["tenant"]
        async with self._database.write() as db:
            row = await flavors.get(db, call.variables["flavor_id"])
            conditions = (ACCESS.c.flavor_id == row["id"], ACCESS.c.project_id == project_id)
            if not await rows.delete(db, ACCESS, *conditions):
                raise Fault(
                    404, f"Flavor access not found for {row['id']} / {project_id[:80]} combination."
                )
            return await self._render_access_list(db, row)
