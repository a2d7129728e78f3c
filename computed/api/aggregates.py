"""Host aggregate and server group APIs (`/os-aggregates`, `/os-server-groups`)."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict

import sqlalchemy as sa

from computed.access import authorize, caller_project
from computed.api import listing
from computed.api.base import Resource
from computed.api.paths import with_project_variants
from computed.api.services import get_host_or_404
from computed.db import hosts, servers
from computed.db.quotas import QUOTA
from computed.fault import not_implemented
from computed.rules import API
from computed.schemas import MetadataKey, NonEmptyText, PositiveInteger, TrimmedName
from computed.tables import host as tables
from computed.tables.host import AggregateRow, ServerGroupRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import NOT_EMPTY, ShortText
from core.api.route import Route
from core.api.validation import closed, length, matches, validate, wrapped
from core.api.visibility import is_admin, visible_rows
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import SortKey, fetch_page
from core.sql.table import Partial
from core.timestamps import format_naive

AGGREGATES, GROUPS = tables.aggregate, tables.server_group
Zone = Annotated[NonEmptyText, matches(r"[^:]*\S[^:]*")]
GroupPolicy = Literal["anti-affinity", "affinity", "soft-anti-affinity", "soft-affinity"]


@closed
class NewAggregate(TypedDict):
    """The attributes of a new aggregate."""

    name: TrimmedName
    availability_zone: NotRequired[Zone | None]


@closed
class AggregateChanges(TypedDict, total=False):
    """The attributes that an update can change."""

    name: TrimmedName
    availability_zone: Zone | None


CREATE_AGGREGATE_BODY = wrapped("aggregate", NewAggregate)
UPDATE_AGGREGATE_BODY = wrapped("aggregate", AggregateChanges, NOT_EMPTY)


@closed
class HostArguments(TypedDict):
    """The arguments of `add_host` and `remove_host`."""

    host: NonEmptyText


@closed
class MetadataArguments(TypedDict):
    """The arguments of `set_metadata`."""

    metadata: dict[MetadataKey, ShortText | None]


class Aggregates(Resource):
    """Handlers for host aggregates."""

    def routes(self) -> list[Route]:
        base_path, item_path, rule = (
            "/os-aggregates",
            "/os-aggregates/{aggregate_id}",
            f"{API}os-aggregates",
        )
        actions = [
            Action("add_host", f"{rule}:add_host", self.add_host, 200, HostArguments),
            Action("remove_host", f"{rule}:remove_host", self.remove_host, 200, HostArguments),
            Action(
                "set_metadata", f"{rule}:set_metadata", self.set_metadata, 200, MetadataArguments
            ),
        ]
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:index", self.list),
                Route("POST", base_path, f"{rule}:create", self.create, 200, CREATE_AGGREGATE_BODY),
                Route("GET", item_path, f"{rule}:show", self.show),
                Route("PUT", item_path, f"{rule}:update", self.update, 200, UPDATE_AGGREGATE_BODY),
                Route("DELETE", item_path, f"{rule}:delete", self.delete),
                Actions("POST", f"{item_path}/action", actions).route,
                Route(
                    "POST",
                    f"{item_path}/images",
                    f"{API}compute:aggregates:images",
                    self.images,
                    202,
                    JsonObject,
                    since=(2, 81),
                ),
            ]
        )

    def _render(self, call: ApiRequest, row: AggregateRow) -> JsonObject:
        body: JsonObject = {
            "id": row["number"],
            "name": row["name"],
            "availability_zone": row["metadata"].get(hosts.ZONE_KEY),
            "hosts": row["hosts"],
            "metadata": row["metadata"],
            "created_at": format_naive(row["created_us"]),
            "updated_at": format_naive(row["updated_us"]),
            "deleted_at": None,
            "deleted": False,
        }
        if call.microversion >= (2, 41):
            body["uuid"] = row["id"]
        return body

    async def _row(self, db: Connection, call: ApiRequest) -> AggregateRow:
        aggregate_id = call.variables["aggregate_id"]
        for row in await hosts.aggregates(db):
            if str(row["number"]) == aggregate_id:
                return row
        raise Fault(404, f"Aggregate {aggregate_id[:80]} could not be found.")

    async def list(self, call: ApiRequest) -> JsonObject:
        call.allow()
        async with self._database.read() as db:
            aggregate_rows = await hosts.aggregates(db)
        return {"aggregates": [self._render(call, row) for row in aggregate_rows]}

    async def show(self, call: ApiRequest) -> JsonObject:
        call.allow()
        async with self._database.read() as db:
            return {"aggregate": self._render(call, await self._row(db, call))}

    async def create(self, call: ApiRequest) -> JsonObject:
        call.allow()
        fields = call.body_as(NewAggregate)
        zone = fields.get("availability_zone")
        row: AggregateRow = {
            "number": 0,
            "id": self._service.new_id(),
            "name": fields["name"],
            "metadata": {hosts.ZONE_KEY: zone} if zone else {},
            "hosts": [],
            "created_us": self._service.now_us(),
            "updated_us": None,
        }
        async with self._database.write() as db:
            if await rows.count(db, AGGREGATES, AGGREGATES.c.name == row["name"]):
                raise conflict(f"Aggregate {row['name']} already exists.")
            row["number"] = await hosts.next_number(db, AGGREGATES)
            await rows.insert(db, AGGREGATES, row)
        body = self._render(call, row)
        for name in ("hosts", "metadata"):
            body.pop(name)
        return {"aggregate": body}

    async def _update_and_render(
        self, db: Connection, call: ApiRequest, row: AggregateRow, columns: Partial[AggregateRow]
    ) -> JsonObject:
        columns["updated_us"] = self._service.now_us()
        await rows.update(db, AGGREGATES, row["id"], columns)
        return {"aggregate": self._render(call, {**row, **columns})}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Change an aggregate's name or availability zone."""
        call.allow()
        fields = call.body_as(AggregateChanges)
        async with self._database.write() as db:
            row = await self._row(db, call)
            columns: Partial[AggregateRow] = {}
            if "name" in fields:
                columns["name"] = fields["name"]
                conditions = (AGGREGATES.c.name == fields["name"], AGGREGATES.c.id != row["id"])
                if await rows.count(db, AGGREGATES, *conditions):
                    raise conflict(f"Aggregate {fields['name']} already exists.")
            if zone := fields.get("availability_zone"):
                columns["metadata"] = {**row["metadata"], hosts.ZONE_KEY: zone}
            return await self._update_and_render(db, call, row, columns)

    async def delete(self, call: ApiRequest) -> None:
        """Delete an aggregate, which must have no hosts."""
        call.allow()
        async with self._database.write() as db:
            row = await self._row(db, call)
            if row["hosts"]:
                raise bad_request("Cannot remove host from aggregate: Host aggregate is not empty.")
            await rows.delete(db, AGGREGATES, AGGREGATES.c.id == row["id"])

    async def add_host(self, call: ApiRequest) -> JsonObject:
        """Add a host to an aggregate. A host can be in only one availability zone."""
        call.allow()
        name = call.body_as(HostArguments)["host"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            await get_host_or_404(db, name)
            if name in row["hosts"]:
                raise conflict(f"Aggregate {row['number']} already has host {name}.")
            zone = row["metadata"].get(hosts.ZONE_KEY)
            for other in await hosts.aggregates(db):
                other_zone = other["metadata"].get(hosts.ZONE_KEY)
                if name in other["hosts"] and zone and other_zone and other_zone != zone:
                    raise conflict(
                        f"Cannot add host to aggregate {row['number']}. Reason: One or more "
                        f"hosts already in availability zone(s) ['{other_zone}']."
                    )
            return await self._update_and_render(db, call, row, {"hosts": [*row["hosts"], name]})

    async def remove_host(self, call: ApiRequest) -> JsonObject:
        call.allow()
        name = call.body_as(HostArguments)["host"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            if name not in row["hosts"]:
                raise Fault(
                    404, f"Cannot remove host {name[:80]} in aggregate {row['number']}: not found"
                )
            remaining = [host for host in row["hosts"] if host != name]
            return await self._update_and_render(db, call, row, {"hosts": remaining})

    async def set_metadata(self, call: ApiRequest) -> JsonObject:
        """Merge keys into an aggregate's metadata; a null value removes the key."""
        call.allow()
        updates = call.body_as(MetadataArguments)["metadata"]
        async with self._database.write() as db:
            row = await self._row(db, call)
            merged = {**row["metadata"], **updates}
            metadata = {key: value for key, value in merged.items() if value is not None}
            return await self._update_and_render(db, call, row, {"metadata": metadata})

    async def images(self, call: ApiRequest) -> None:
        """Reject image pre-caching, because hosts do not cache images."""
        call.allow()
        async with self._database.read() as db:
            await self._row(db, call)
        raise not_implemented("Image pre-caching")


@closed
class RequestedRules(TypedDict, total=False):
    """The rules of a new anti-affinity group."""

    max_server_per_host: PositiveInteger


@closed
class LegacyGroupFields(TypedDict):
    """The attributes of a new server group before microversion 2.64."""

    name: TrimmedName
    policies: Annotated[list[GroupPolicy], length(1, 1)]


@closed
class GroupFields(TypedDict):
    """The attributes of a new server group."""

    name: TrimmedName
    policy: GroupPolicy
    rules: NotRequired[RequestedRules]


@closed
class CreateGroupBody(TypedDict):
    """The body that creates a server group, whose format depends on the microversion."""

    server_group: JsonObject


class ServerGroups(Resource):
    """Handlers for server groups, which define affinity and anti-affinity."""

    def routes(self) -> list[Route]:
        base_path, item_path, rule = (
            "/os-server-groups",
            "/os-server-groups/{group_id}",
            f"{API}os-server-groups",
        )
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:index", self.list),
                Route("POST", base_path, f"{rule}:create", self.create, 200, CreateGroupBody),
                Route("GET", item_path, f"{rule}:show", self.show),
                Route("DELETE", item_path, f"{rule}:delete", self.delete, 204),
            ]
        )

    async def _render(self, db: Connection, call: ApiRequest, row: ServerGroupRow) -> JsonObject:
        version, table = call.microversion, servers.TABLE
        conditions = (table.c.group_id == row["id"], table.c.deleted_us == 0)
        member_ids = await rows.fetch_values(
            db, sa.select(table.c.id).where(*conditions).order_by(table.c.number)
        )
        body: JsonObject = {
            "id": row["id"],
            "name": row["name"],
            "members": member_ids,
        }
        if version >= (2, 64):
            body |= {"policy": row["policy"], "rules": row["rules"]}
        else:
            body |= {"policies": [row["policy"]], "metadata": {}}
        if version >= (2, 13):
            body |= {"project_id": row["project_id"], "user_id": row["user_id"]}
        return body

    async def _row(self, db: Connection, call: ApiRequest) -> ServerGroupRow:
        call.not_found_is_public = True
        row = await rows.by_id(db, GROUPS, call.variables["group_id"])
        if row is None or (row["project_id"] != call.identity.project_id and not is_admin(call)):
            raise Fault(
                404, f"Instance group {call.variables['group_id'][:80]} could not be found."
            )
        call.allow(of={"project_id": row["project_id"], "user_id": row["user_id"]})
        return row

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the project's server groups, or all groups if an admin sets `all_projects`."""
        authorize(call)
        rule = f"{API}os-server-groups:index:all_projects"
        all_projects = "all_projects" in call.query and call.is_allowed(rule)
        visible = visible_rows(
            call.identity.project_id, GROUPS.c.project_id, all_projects=all_projects
        )
        request = listing.offset_request(call, SortKey(GROUPS.c.created_us), SortKey(GROUPS.c.id))
        async with self._database.read() as db:
            group_rows = (await fetch_page(db, sa.select(GROUPS).where(visible), request)).rows
            return {"server_groups": [await self._render(db, call, row) for row in group_rows]}

    async def show(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            return {"server_group": await self._render(db, call, await self._row(db, call))}

    async def create(self, call: ApiRequest) -> JsonObject:
        authorize(call)
        value, version = call.body_as(CreateGroupBody)["server_group"], call.microversion
        if version >= (2, 64):
            fields = validate(value, GroupFields, "server_group")
        else:
            legacy = validate(value, LegacyGroupFields, "server_group")
            fields = {"name": legacy["name"], "policy": legacy["policies"][0]}
        policy = fields["policy"]
        if policy.startswith("soft") and version < (2, 15):
            raise bad_request(
                "Invalid input for field 'policies': soft policies require microversion 2.15"
            )
        if fields.get("rules") and policy != "anti-affinity":
            raise bad_request("Only anti-affinity policy supports rules.")
        row: ServerGroupRow = {
            "id": self._service.new_id(),
            "project_id": caller_project(call),
            "user_id": call.identity.user_id,
            "name": fields["name"],
            "policy": policy,
            "rules": fields.get("rules", {}),
            "created_us": self._service.now_us(),
        }
        async with self._database.write() as db:
            used = await rows.count(db, GROUPS, GROUPS.c.project_id == row["project_id"])
            await QUOTA.check_amount(db, row["project_id"], "server_groups", 1, used)
            await rows.insert(db, GROUPS, row)
            return {"server_group": await self._render(db, call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a server group without moving its servers."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await rows.delete(db, GROUPS, GROUPS.c.id == row["id"])
