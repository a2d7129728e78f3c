"""APIs for instance actions, migrations, consoles, diagnostics and topology."""

from __future__ import annotations

from functools import partial
from typing import Literal, TypedDict

import sqlalchemy as sa

from computed.access import get_authorized_server, policy_target
from computed.api import listing
from computed.api.base import Resource
from computed.api.paths import links, with_project_variants
from computed.api.server_view import host_id
from computed.db import consoles, live_migrations, migration_records, servers
from computed.errors import resource_not_found
from computed.rules import API
from computed.service import Service
from computed.tables.host import MigrationRow
from computed.tables.server import ActionRow, ServerRow
from computed.tables.server_json import ActionEvent
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, wrapped
from core.api.visibility import get_visible
from core.cooperative_yield import iterate_cooperatively
from core.errors import RingstackError
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import SortKey, fetch_page
from core.timestamps import format_naive

ACTIONS = servers.ACTIONS
RENDER_BATCH_SIZE = 200  # Records rendered before yielding to other tasks.


@closed
class ConsoleFields(TypedDict):
    """The protocol and type of a remote console."""

    protocol: Literal["vnc", "spice", "rdp", "serial", "mks"]
    type: Literal["novnc", "xvpvnc", "spice-html5", "rdp-html5", "serial", "webmks", "spice-direct"]


CONSOLE_BODY = wrapped("remote_console", ConsoleFields)


class InstanceActions(Resource):
    """Handlers for the history of actions on a server and their results."""

    def routes(self) -> list[Route]:
        base_path, rule = "/servers/{server_id}/os-instance-actions", f"{API}os-instance-actions"
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:list", self.list),
                Route("GET", f"{base_path}/{{request_id}}", f"{rule}:show", self.show),
            ]
        )

    async def _server(self, db: Connection, call: ApiRequest) -> ServerRow:
        """Return the server in the path, including a deleted one from microversion 2.21."""
        if call.microversion < (2, 21):
            return await get_authorized_server(db, call)
        not_found = partial(resource_not_found, "Instance")
        row = await get_visible(db, call, servers.TABLE, call.variables["server_id"], not_found)
        call.allow(of=policy_target(row))
        return row

    def _render(self, call: ApiRequest, row: ActionRow) -> JsonObject:
        body = {
            "action": row["action"],
            "instance_uuid": row["server_id"],
            "message": row["message"],
            "project_id": row["project_id"],
            "request_id": row["request_id"],
            "start_time": format_naive(row["start_us"]),
            "user_id": row["user_id"],
        }
        if call.microversion >= (2, 58):
            body["updated_at"] = format_naive(row["updated_us"])
        return body

    async def list(self, call: ApiRequest) -> JsonObject:
        """List a server's actions, newest first."""
        paged = call.microversion >= (2, 58)
        async with self._database.read() as db:
            row = await self._server(db, call)
            where = [ACTIONS.c.server_id == row["id"]]
            where += (
                listing.change_time_conditions(ACTIONS.c.updated_us, dict(call.query.fields))
                if paged
                else []
            )
            order = SortKey(ACTIONS.c.start_us, descending=True), SortKey(ACTIONS.c.id)
            request = listing.page_request(call, *order, since=(2, 58))
            is_marker = ACTIONS.c.request_id == request.marker
            statement = sa.select(ACTIONS).where(*where)
            page = await fetch_page(db, statement, request, is_marker=is_marker)
        rendered = [
            self._render(call, action)
            async for action in iterate_cooperatively(page.rows, RENDER_BATCH_SIZE)
        ]
        return {"instanceActions": rendered} | listing.next_link(call, "links", page, "request_id")

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show one action with its events."""
        async with self._database.read() as db:
            row = await self._server(db, call)
            conditions = (
                ACTIONS.c.server_id == row["id"],
                ACTIONS.c.request_id == call.variables["request_id"],
            )
            action = await rows.fetch_one(db, sa.select(ACTIONS).where(*conditions))
        if action is None:
            raise Fault(
                404,
                f"Action for request_id {call.variables['request_id'][:80]} on instance "
                f"{row['id']} not found",
            )
        body = self._render(call, action)
        if call.is_allowed(f"{API}os-instance-actions:events", of=policy_target(row)) and (
            call.microversion >= (2, 51) or call.is_allowed("context_is_admin")
        ):
            body["events"] = [self._render_event(call, row, event) for event in action["events"]]
        return {"instanceAction": body}

    def _render_event(self, call: ApiRequest, row: ServerRow, event: ActionEvent) -> JsonObject:
        body = {
            "event": event["event"],
            "start_time": format_naive(event["start_us"]),
            "finish_time": format_naive(event["finish_us"]),
            "result": event["result"],
        }
        details = call.is_allowed(f"{API}os-instance-actions:events:details")
        if details or call.microversion < (2, 51):
            body["traceback"] = event["traceback"]
        if call.microversion >= (2, 62):
            body["hostId"] = host_id(row["project_id"], event["host"])
            if details:
                body["host"] = event["host"]
        if call.microversion >= (2, 84):
            body["details"] = event["details"]
        return body


class Migrations(Resource):
    """Handler for the migration records of all servers."""

    def routes(self) -> list[Route]:
        rule = f"{API}os-migrations:index"
        return with_project_variants([Route("GET", "/os-migrations", rule, self.list)])

    async def list(self, call: ApiRequest) -> JsonObject:
        """List migrations, newest first."""
        call.allow()
        table, version = migration_records.TABLE, call.microversion
        where = (
            listing.change_time_conditions(table.c.updated_us, dict(call.query.fields))
            if version >= (2, 59)
            else []
        )
        columns = by_name(
            table.c.status,
            table.c.user_id,
            table.c.project_id,
            instance_uuid=table.c.server_id,
            migration_type=table.c.kind,
            source_compute=table.c.source,
        )
        where += [columns[name] == value for name, value in call.query.exact(*columns).items()]
        host = call.query.get("host")
        if host is not None:
            where.append((table.c.source == host) | (table.c.target == host))
        order = SortKey(table.c.number, descending=True), SortKey(table.c.id)
        request = listing.page_request(call, *order, since=(2, 59))
        page = await fetch_page(self._database, sa.select(table).where(*where), request)
        body: JsonObject = {
            "migrations": [self._render(call, migration) for migration in page.rows]
        }
        return body | listing.next_link(call, "migrations_links", page)

    def _render(self, call: ApiRequest, row: MigrationRow) -> JsonObject:
        version = call.microversion
        body: JsonObject = {
            "created_at": format_naive(row["created_us"]),
            "dest_compute": row["target"],
            "dest_host": None,
            "dest_node": row["target"],
            "id": row["number"],
            "instance_uuid": row["server_id"],
            "new_instance_type_id": _legacy_flavor_id(row["new_flavor_id"]),
            "old_instance_type_id": _legacy_flavor_id(row["old_flavor_id"]),
            "source_compute": row["source"],
            "source_node": row["source"],
            "status": row["status"],
            "updated_at": format_naive(row["updated_us"]),
        }
        if version >= (2, 23):
            body["migration_type"] = row["kind"]
            if live_migrations.is_in_progress(row):
                path = "servers", row["server_id"], "migrations", str(row["number"])
                body["links"] = links(call, *path)
        if version >= (2, 59):
            body["uuid"] = row["id"]
        if version >= (2, 80):
            body |= {"user_id": row["user_id"], "project_id": row["project_id"]}
        return body


def _legacy_flavor_id(flavor_id: str | None) -> int:
    """Return a numeric flavor ID as the legacy integer ID, or 0 for other IDs."""
    return int(flavor_id) if flavor_id and flavor_id.isdecimal() and len(flavor_id) < 10 else 0


async def open_console(service: Service, call: ApiRequest, protocol: str, console_type: str) -> str:
    """Create a token and return a console URL for the server in the path."""
    kind = consoles.kind_of(protocol, console_type)
    async with service.database.write() as db:
        row = await get_authorized_server(db, call)
        token = await consoles.create_token(db, service, call.identity, row, kind)
    return consoles.url_of(call.base, kind, token)


class Consoles(Resource):
    """Handlers for remote consoles (2.6) and token lookups by the console proxy."""

    def routes(self) -> list[Route]:
        rule = f"{API}os-remote-consoles"
        base_path, item_path = (
            "/servers/{server_id}/remote-consoles",
            "/os-console-auth-tokens/{token}",
        )
        return with_project_variants(
            [
                Route("POST", base_path, rule, self.open, 200, CONSOLE_BODY, since=(2, 6)),
                Route("GET", item_path, f"{API}os-console-auth-tokens", self.show_token),
            ]
        )

    async def open(self, call: ApiRequest) -> JsonObject:
        """Create a console and return its URL."""
        fields = call.body_as(ConsoleFields)
        url = await open_console(self._service, call, fields["protocol"], fields["type"])
        return {"remote_console": {**fields, "url": url}}

    async def show_token(self, call: ApiRequest) -> JsonObject:
        """Return the server, host and port that a console token gives access to."""
        call.allow()
        row = await consoles.get_by_token(self._service, call.variables["token"])
        if row is None:
            raise Fault(404, "Token not found")
        return {
            "console": {
                "instance_uuid": row["server_id"],
                "host": row["host"],
                "port": row["port"],
                "internal_access_path": None,
            }
        }


NIC_DIAGNOSTICS = tuple(
    f"{way}_{counter}"
    for way in ("rx", "tx")
    for counter in ("octets", "errors", "drop", "packets", "rate")
)
DISK_DIAGNOSTICS = ("read_bytes", "read_requests", "write_bytes", "write_requests", "errors_count")


def fill_diagnostics(reported: JsonObject) -> JsonObject:
    """Return diagnostics with every key that microversion 2.48 documents.

    Values that the host did not report are null. This function is pure.
    """

    def filled(name: str, keys: tuple[str, ...]) -> list[JsonObject]:
        return [{**dict.fromkeys(keys), **dict(entry)} for entry in reported.get(name) or ()]

    return {
        **reported,
        "nic_details": filled("nic_details", ("mac_address", *NIC_DIAGNOSTICS)),
        "disk_details": filled("disk_details", DISK_DIAGNOSTICS),
        "cpu_details": filled("cpu_details", ("id", "time", "utilisation")),
    }


class Diagnostics(Resource):
    """Handlers for server diagnostics and topology."""

    def routes(self) -> list[Route]:
        base_path = "/servers/{server_id}"
        return with_project_variants(
            [
                Route(
                    "GET",
                    f"{base_path}/diagnostics",
                    f"{API}os-server-diagnostics",
                    self.diagnostics,
                ),
                Route(
                    "GET",
                    f"{base_path}/topology",
                    f"{API}server:topology:index",
                    self.topology,
                    since=(2, 78),
                ),
            ]
        )

    async def diagnostics(self, call: ApiRequest) -> JsonObject:
        """Return the server's counters in the 2.48 format, or the older flat format."""
        async with self._database.read() as db:
            row = await get_authorized_server(db, call)
            servers.check_state(row, "get_diagnostics")
        host = servers.check_on_host(row)
        try:
            reported = await self._service.agents.diagnostics(host, row["id"])
        except RingstackError as error:
            raise Fault(409, f"Could not get diagnostics from the host: {error.message}") from None
        if call.microversion >= (2, 48):
            return fill_diagnostics(reported)
        details = reported.get("memory_details") or {}
        flat: JsonObject = {"memory": int(details.get("maximum") or 0) * 1024}
        for index, entry in enumerate(reported.get("cpu_details") or ()):
            flat[f"cpu{index}_time"] = entry.get("time")
        return flat

    async def topology(self, call: ApiRequest) -> JsonObject:
        """Return an empty topology, because guests have no NUMA topology."""
        async with self._database.read() as db:
            await get_authorized_server(db, call)
        return {"nodes": [], "pagesize_kb": None}
