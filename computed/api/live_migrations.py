"""The `os-migrateLive` action, and the API for a server's live migration in progress."""

from __future__ import annotations

from typing import Annotated, Any, NotRequired, TypedDict

from computed import migration_protocol as protocol
from computed import states
from computed.access import get_authorized_server, get_unlocked_server, get_visible_server
from computed.api.base import Resource
from computed.api.paths import with_project_variants
from computed.db import live_migrations, migration_records, servers
from computed.errors import conflict, invalid, not_found
from computed.jobs import live_migration_steps as steps
from computed.rules import API
from computed.schemas import NonEmptyText
from computed.tables.host import MigrationRow
from computed.tables.server import ServerRow
from core.api.action import Action
from core.api.call import ApiRequest
from core.api.fields import Flag
from core.api.route import Route
from core.api.validation import closed, since, until, validate
from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import format_naive

NUMBER_DIGITS_MAX = 18


@closed
class LiveMigrateArguments(TypedDict):
    """The arguments of `os-migrateLive`. `block_migration` is a flag or, from 2.25, `auto`."""

    host: NonEmptyText | None
    block_migration: Any
    disk_over_commit: NotRequired[Annotated[Flag, until((2, 25))]]
    force: NotRequired[Annotated[Flag, since((2, 30)), until((2, 68))]]


@closed
class ForceCompleteBody(TypedDict):
    """The body of the only action on a migration."""

    force_complete: None


class LiveMigrationActions(Resource):
    """Handler for the action that starts a live migration."""

    def actions(self) -> list[Action]:
        rule = f"{API}os-migrate-server:migrate_live"
        return [Action("os-migrateLive", rule, self.live_migrate, 202, LiveMigrateArguments)]

    async def live_migrate(self, call: ApiRequest) -> None:
        """Start a live migration.

        From microversion 2.34, Nova's pre-checks are asynchronous: the request succeeds, and a
        failure appears in the server's instance actions.
        """
        fields, version = call.body_as(LiveMigrateArguments), call.microversion
        if version < (2, 25) and "disk_over_commit" not in fields:
            raise invalid("'disk_over_commit' is a required property")
        is_auto = version >= (2, 25) and fields["block_migration"] == "auto"
        copies_disks = not is_auto and validate(fields["block_migration"], Flag, "block_migration")
        host, force = fields["host"] or "", fields.get("force", version < (2, 30))
        if fields.get("force") and not host:
            raise invalid("Can't force to a non-provided destination")
        server_id = call.variables["server_id"]
        try:
            async with self._database.write() as db:
                await self._server_api.live_migrate(db, call, server_id, host, force=force)
                if copies_disks:
                    raise invalid(
                        "Block migration can not be used with shared storage. All disks are in "
                        "shared storage: repeat the request without block migration."
                    )
        except Refused as error:
            if error.code != steps.PRE_CHECK:
                raise
            async with self._database.write() as db:
                server = await servers.get(db, server_id)
                await steps.record_rejection(db, self._service, call, server, error.message)
            if version < (2, 34):
                raise invalid(error.message) from None


class ServerMigrations(Resource):
    """Handlers that list, show, abort and force the live migration of a server."""

    def routes(self) -> list[Route]:
        rule, base_path = f"{API}servers:migrations", "/servers/{server_id}/migrations"
        item_path = f"{base_path}/{{migration_id}}"
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:index", self.list, since=(2, 23)),
                Route("GET", item_path, f"{rule}:show", self.show, since=(2, 23)),
                Route("DELETE", item_path, f"{rule}:delete", self.abort, 202, since=(2, 24)),
                Route(
                    "POST",
                    f"{item_path}/action",
                    f"{rule}:force_complete",
                    self.force_complete,
                    202,
                    ForceCompleteBody,
                    since=(2, 22),
                ),
            ]
        )

    async def list(self, call: ApiRequest) -> JsonObject:
        """List a server's live migrations in progress, of which there is at most one."""
        async with self._database.read() as db:
            server = await get_visible_server(db, call)
            call.allow()
            migration = await live_migrations.of_server(db, server)
        return {"migrations": [] if migration is None else [_render(call, migration)]}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a live migration in progress."""
        async with self._database.read() as db:
            server = await get_authorized_server(db, call)
            migration = await _get_migration(db, call, server)
        if not live_migrations.is_in_progress(migration):
            raise not_found(
                f"Live migration {migration['number']} for server {server['id']} is not in "
                "progress."
            )
        return {"migration": _render(call, migration)}

    async def abort(self, call: ApiRequest) -> None:
        """Abort a live migration. A migration that is about to complete may still complete."""
        allowed = (
            {"running", "queued", "preparing"} if call.microversion >= (2, 65) else {"running"}
        )
        async with self._database.write() as db:
            migration = await self._begin(db, call, "abort live migration", allowed)
            await self._record(db, call, migration, "live_migration_abort")
            reason = live_migrations.state_of(migration)["reason"] or "the migration was aborted"
            await live_migrations.update(
                db, self._service, migration, abort=True, cancelled=True, reason=reason
            )

    async def force_complete(self, call: ApiRequest) -> None:
        """Pause the guest until the rest of its memory has been copied."""
        async with self._database.write() as db:
            migration = await self._begin(db, call, "force_complete", {"running"})
            state = live_migrations.state_of(migration)
            if state["abort"] or state["phase"] != protocol.COPYING:
                raise invalid(f"Migration {migration['number']} is being aborted.")
            await self._record(db, call, migration, "live_migration_force_complete")
            await live_migrations.update(db, self._service, migration, force_complete=True)

    async def _begin(
        self, db: Connection, call: ApiRequest, action: str, statuses: set[str]
    ) -> MigrationRow:
        """Return the migration in the path, after checking that it allows an action."""
        server = await get_unlocked_server(db, call)
        prefix = f"Cannot '{action}' instance {server['id']} while it is in"
        if action == "force_complete" and server["vm_state"] != states.ACTIVE:
            raise conflict(f"{prefix} vm_state {server['vm_state']}")
        if server["task_state"] != live_migrations.TASK_STATE:
            raise conflict(f"{prefix} task_state {server['task_state']}")
        migration = await _get_migration(db, call, server)
        if migration["status"] not in statuses:
            raise invalid(
                f"Migration {migration['number']} state of instance {server['id']} is "
                f"{migration['status']}. Cannot {action} while the migration is in this state."
            )
        return migration

    async def _record(
        self, db: Connection, call: ApiRequest, migration: MigrationRow, action: str
    ) -> None:
        action_id = await servers.record_action_start(
            db, self._service, call, migration["server_id"], action, event=f"compute_{action}"
        )
        await servers.record_action_finish(db, self._service, action_id, host=migration["source"])


async def _get_migration(db: Connection, call: ApiRequest, server: ServerRow) -> MigrationRow:
    number, migration = call.variables["migration_id"], None
    if number.isascii() and number.isdecimal() and len(number) <= NUMBER_DIGITS_MAX:
        migration = await rows.first_by(db, migration_records.TABLE, number=int(number))
    if (
        migration is None
        or migration["server_id"] != server["id"]
        or migration["kind"] != live_migrations.KIND
    ):
        raise not_found(
            f"In-progress live migration {number[:80]} is not found for server {server['id']}."
        )
    return migration


def _render(call: ApiRequest, row: MigrationRow) -> JsonObject:
    state = live_migrations.state_of(row)
    body = {
        "created_at": format_naive(row["created_us"]),
        "dest_compute": row["target"],
        "dest_host": state["address"].rpartition(":")[0].strip("[]") or None,
        "dest_node": row["target"],
        "disk_processed_bytes": 0,
        "disk_remaining_bytes": 0,
        "disk_total_bytes": 0,
        "id": row["number"],
        "memory_processed_bytes": state["memory_processed"],
        "memory_remaining_bytes": state["memory_remaining"],
        "memory_total_bytes": state["memory_total"],
        "server_uuid": row["server_id"],
        "source_compute": row["source"],
        "source_node": row["source"],
        "status": row["status"],
        "updated_at": format_naive(row["updated_us"]),
    }
    if call.microversion >= (2, 59):
        body["uuid"] = row["id"]
    if call.microversion >= (2, 80):
        body |= {"user_id": row["user_id"], "project_id": row["project_id"]}
    return body
