"""Server actions API (`/servers/{id}/action`).

Covers power, lock, rescue, rebuild, consoles and state resets. The route also dispatches to the
handlers in `image_actions`, `move_actions` and `network_actions`.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal, TypedDict

from computed import server_schemas, states
from computed.access import authorize, get_authorized_server, get_unlocked_server
from computed.api.base import Resource
from computed.api.image_actions import ImageActions
from computed.api.instance_actions import open_console
from computed.api.live_migrations import LiveMigrationActions
from computed.api.move_actions import MoveActions
from computed.api.network_actions import NetworkActions
from computed.api.paths import with_project_variants
from computed.api.server_view import render_server
from computed.api.servers import updated_columns, without_extended_attributes
from computed.bare_metal import check_action, is_bare_metal
from computed.create import request as create_request
from computed.create import transaction
from computed.db import consoles, live_migrations, servers
from computed.db.servers import ActionStart
from computed.fault import not_implemented
from computed.guest import drive_secrets, image_properties
from computed.jobs import images, move, rescue_rebuild
from computed.jobs.bare_metal import driver_of
from computed.jobs.devices import rename_ports
from computed.rules import API
from computed.schemas import NULL_AS_EMPTY, IntegerOrMinusOne, NoArguments, NonEmptyText
from computed.server_api import POWER_ACTIONS
from computed.server_schemas import ImageReference, RebuildFields
from computed.tables.job import JobParameters, RootDiskColumns
from computed.tables.server import ServerRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import ShortText
from core.api.microversion import Version
from core.api.route import Handler, Route
from core.api.validation import closed, since
from core.api.visibility import is_admin
from core.errors import Refused, RingstackError
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

CONSOLE_TYPES: dict[str, str] = {
    "os-getVNCConsole": "vnc",
    "os-getSerialConsole": "serial",
    "os-getSPICEConsole": "spice",
    "os-getRDPConsole": "rdp",
}


@closed
class RebootArguments(TypedDict):
    """The arguments of `reboot`."""

    type: Literal["HARD", "Hard", "hard", "SOFT", "Soft", "soft"]


@closed
class RescueFields(TypedDict, total=False):
    """The password and image for `rescue`."""

    adminPass: ShortText
    rescue_image_ref: ImageReference


@closed
class StateArguments(TypedDict):
    """The arguments of `os-resetState`."""

    state: Literal["active", "error"]


@closed
class PasswordArguments(TypedDict):
    """The arguments of `changePassword`."""

    adminPass: ShortText


@closed
class LockFields(TypedDict, total=False):
    """The reason for `lock`."""

    locked_reason: Annotated[NonEmptyText, since((2, 73))]


@closed
class OutputFields(TypedDict, total=False):
    """The number of lines for `os-getConsoleOutput`."""

    length: IntegerOrMinusOne | None


class ConsoleArguments(TypedDict, total=False):
    """The arguments of the legacy console actions. The handler validates `type`."""

    type: Any


RescueArguments = Annotated[RescueFields, NULL_AS_EMPTY]
LockArguments = Annotated[LockFields, NULL_AS_EMPTY]
OutputArguments = Annotated[OutputFields, NULL_AS_EMPTY]


class ServerActions(Resource):
    """Handlers for server actions."""

    def routes(self) -> list[Route]:
        reset_rule = "os-admin-actions:reset_state"
        inject_rule = "os-admin-actions:inject_network_info"
        definitions: list[tuple[str, str, Handler, int, object]] = [
            ("reboot", "servers:reboot", self.reboot, 202, RebootArguments),
            ("lock", "os-lock-server:lock", self.lock, 202, LockArguments),
            ("unlock", "os-lock-server:unlock", self.unlock, 202, NoArguments),
            ("rescue", "os-rescue", self.rescue, 200, RescueArguments),
            ("unrescue", "os-unrescue", self.unrescue, 202, NoArguments),
            ("rebuild", "servers:rebuild", self.rebuild, 202, JsonObject),
            ("forceDelete", "os-deferred-delete:force", self.force_delete, 202, NoArguments),
            ("restore", "os-deferred-delete:restore", self.restore, 202, NoArguments),
            ("os-resetState", reset_rule, self.reset_state, 202, StateArguments),
            ("changePassword", "os-admin-password", self.change_password, 202, PasswordArguments),
            ("os-getConsoleOutput", "os-console-output", self.console_output, 200, OutputArguments),
            ("trigger_crash_dump", "servers:trigger_crash_dump", self.crash_dump, 202, NoArguments),
            ("resetNetwork", reset_rule, self.reset_network, 202, NoArguments),
            ("injectNetworkInfo", inject_rule, self.reset_network, 202, NoArguments),
        ]
        for key in ("os-start", "os-stop", "pause", "unpause", "suspend", "resume"):
            rule = POWER_ACTIONS[key.removeprefix("os-")].rule
            definitions.append((key, rule, self.change_power, 202, NoArguments))
        definitions += [
            (key, "os-remote-consoles", self.console, 200, ConsoleArguments)
            for key in CONSOLE_TYPES
        ]
        actions = [
            Action(key, API + rule, handler, status, body)
            for key, rule, handler, status, body in definitions
        ]
        actions += ImageActions(self._service).actions()
        actions += NetworkActions(self._service).actions()
        actions += MoveActions(self._service).actions()
        actions += LiveMigrationActions(self._service).actions()
        return with_project_variants(
            [Actions("POST", "/servers/{server_id}/action", actions).route]
        )

    async def change_power(self, call: ApiRequest) -> None:
        """Start, stop, pause, unpause, suspend or resume the server."""
        action = next(iter(call.body)).removeprefix("os-")
        async with self._database.write() as db:
            await self._server_api.change_power(db, call, call.variables["server_id"], action)

    async def reboot(self, call: ApiRequest) -> None:
        hard = call.body_as(RebootArguments)["type"].upper() == "HARD"
        async with self._database.write() as db:
            await self._server_api.reboot(db, call, call.variables["server_id"], hard=hard)

    async def lock(self, call: ApiRequest) -> None:
        """Lock the server so that only administrators can change it."""
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            is_owner = (
                row["user_id"] == call.identity.user_id
                or row["project_id"] == call.identity.project_id
            )
            await servers.record_action_start(db, self._service, call, row["id"], "lock")
            locked_by = "owner" if is_owner and not is_admin(call) else "admin"
            reason = call.body_as(LockArguments).get("locked_reason")
            await servers.update(
                db, self._service, row["id"], locked=True, locked_by=locked_by, locked_reason=reason
            )

    async def unlock(self, call: ApiRequest) -> None:
        """Unlock the server. Only an administrator can remove a lock that an administrator set."""
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            if row["locked"] and row["locked_by"] == "admin":
                authorize(call, "os-lock-server:unlock:unlock_override", row)
            await servers.record_action_start(db, self._service, call, row["id"], "unlock")
            await servers.update(
                db, self._service, row["id"], locked=False, locked_by=None, locked_reason=None
            )

    async def rescue(self, call: ApiRequest) -> JsonObject:
        """Boot the server from a rescue image."""
        fields = call.body_as(RescueArguments)
        async with self._database.write() as db:
            row = await self._rescue(db, call, fields)
            password = fields.get("adminPass") or create_request.generate_password(self._service)
            await drive_secrets.store(db, self._service, row, rescue_pass=password)
        return {"adminPass": password}

    async def _rescue(self, db: Connection, call: ApiRequest, fields: RescueFields) -> ServerRow:
        row = await get_unlocked_server(db, call)
        disks = await servers.get_disks(db, row["id"])
        servers.check_state(row, "rescue")
        servers.check_on_host(row)
        reference = fields.get("rescue_image_ref") or row["image_id"]
        if not row["image_id"] and call.microversion < (2, 87):
            raise bad_request("Cannot rescue a volume-backed instance")
        if not reference:
            raise bad_request("To rescue a volume-backed server, specify a rescue image.")
        image = await create_request.get_disk_image(db, self._service, call, reference)
        root_sizes = [disk["size_gb"] for disk in disks if disk["boot_index"] == 0]
        max_size_gb = max([row["flavor"]["disk_gb"], *root_sizes])
        disk = create_request.root_disk_row(self._service, image, 0, max_size_gb)
        create_request.check_buses(row["image"].get("properties", {}), [*disks, disk])
        used_devices = {server_disk["device"] for server_disk in disks}
        disk |= {
            "source": "rescue",
            "boot_index": -1,
            "device": create_request.next_device_name(used_devices, disk["bus"]),
            "server_id": row["id"],
            "position": len(disks),
        }
        await rows.insert(db, servers.DISKS, disk)
        action_start = ActionStart("rescue", "server.rescue", "rescuing")
        await servers.start_action(db, self._service, call, row, action_start, disk_id=disk["id"])
        return row

    async def unrescue(self, call: ApiRequest) -> None:
        """Boot the server from its own disk again."""
        async with self._database.write() as db:
            row = await get_unlocked_server(db, call)
            servers.check_state(row, "unrescue")
            action_start = ActionStart("unrescue", "server.unrescue", "unrescuing")
            await servers.start_action(db, self._service, call, row, action_start)

    async def rebuild(self, call: ApiRequest) -> ApiResponse:
        """Rebuild the server with a new root disk from an image."""
        version = call.microversion
        fields = server_schemas.parse_fields(call.body_as(JsonObject), RebuildFields, version)
        async with self._database.write() as db:
            row = await get_unlocked_server(db, call)
            servers.check_state(row, "rebuild")
            servers.check_on_host(row)
            if is_bare_metal(row["flavor"]):
                await driver_of(self._service).check_rebuild(db, row)
            image = await create_request.get_disk_image(db, self._service, call, fields["imageRef"])
            has_local_root = bool(row["image_id"])  # Otherwise it boots from a user's volume.
            create_request.check_size(image, row["flavor"], local=has_local_root)
            reimage = has_local_root or await self._check_root_reimage(db, call, row, image.id)
            max_size_gb = 0 if has_local_root else image.min_disk  # A volume may have any size.
            new_root = create_request.root_disk_row(
                self._service, image, row["flavor"]["disk_gb"], max_size_gb
            )
            disk_rows = await servers.get_disks(db, row["id"])
            others = [disk for disk in disk_rows if disk["boot_index"] != 0]
            create_request.check_buses(
                image.properties, [*others, new_root] if has_local_root else disk_rows
            )
            used_devices = {disk["device"] for disk in others}
            device = create_request.next_device_name(used_devices, new_root["bus"])
            new_root |= {"server_id": row["id"], "boot_index": -1, "device": device}
            metadata, files = fields.get("metadata", {}), server_schemas.files_of(fields)
            await transaction.check_per_server_quotas(db, row["project_id"], metadata, files)
            columns = await self._rebuild_columns(db, call, fields)
            columns["progress"], image_metadata = 0, create_request.embedded_image(image)
            # A volume-backed server takes on the image's properties only after the volume is
            # reimaged.
            job_params: JobParameters = {
                "image_id": image.id if reimage else "",
                "image": image_metadata,
            }
            has_root_clone = has_local_root and not is_bare_metal(row["flavor"])
            if has_local_root:
                columns |= {"image_id": image.id, "image": image_metadata}
                job_params = {"image_id": ""}
            if has_root_clone:
                await rows.insert(db, servers.DISKS, new_root)
                before: RootDiskColumns = {
                    "image_id": row["image_id"],
                    "image": row["image"],
                    "root_device": row["root_device"],
                }
                columns["root_device"] = device
                job_params = {"disk_id": new_root["id"], "before": before}
            job_kind = "server.rebuild" if has_root_clone else "server.reimage"
            action_start = ActionStart("rebuild", job_kind, "rebuilding")
            await servers.start_action(
                db, self._service, call, row, action_start, columns, **job_params
            )
            await rename_ports(db, self._service, row, columns.get("hostname"))
            password = fields.get("adminPass") or create_request.generate_password(self._service)
            await drive_secrets.store(db, self._service, row, admin_pass=password)
            row = await servers.get(db, row["id"])
            body = await render_server(db, self._service, call, row)
        body = render_rebuild_response(version, row, body)
        body["adminPass"] = password
        return ApiResponse({"server": body}, headers=(("Location", body["links"][0]["href"]),))

    async def _check_root_reimage(
        self, db: Connection, call: ApiRequest, row: ServerRow, image_id: str
    ) -> bool:
        """Return True if the rebuild reimages the server's root volume (2.93).

        In earlier microversions the volume is unchanged, and the request must name the image that
        the volume was created from.

        Raises:
            Fault: 400 if the image cannot be used, or 409 if there is no root volume.
        """
        disks = await servers.get_disks(db, row["id"])
        root = next((disk for disk in disks if disk["boot_index"] == 0), None)
        if root is None:
            raise conflict(f"Cannot 'rebuild' instance {row['id']}: it has no root device volume")
        if call.microversion >= (2, 93):
            service_context = self._service.context()
            try:
                await self._service.volumes.check_reimage(
                    db, service_context, servers.volume_id_of(root), image_id
                )
            except Refused as error:
                raise bad_request(error.message) from None
            return True
        volume = await self._service.volumes.volume(db, call, servers.volume_id_of(root))
        if volume.image_properties.get("image_id") != image_id:
            raise bad_request(
                "Unable to rebuild with a different image for a volume-backed server."
            )
        return False

    async def _rebuild_columns(
        self, db: Connection, call: ApiRequest, fields: RebuildFields
    ) -> Partial[ServerRow]:
        """Return the columns that a rebuild changes, other than the image."""
        columns = updated_columns(fields)
        if "metadata" in fields:
            columns["metadata"] = fields["metadata"]
        if "key_name" in fields:
            pair = await transaction.get_keypair(db, call, fields["key_name"])
            columns["key_name"] = pair["name"] if pair else None
            columns["key_data"] = pair["public_key"] if pair else None
        if "personality" in fields:
            columns["files"] = server_schemas.files_of(fields)
        return columns

    async def force_delete(self, call: ApiRequest) -> None:
        """Delete the server like a normal delete, since there is no soft delete."""
        async with self._database.write() as db:
            await self._server_api.delete(db, call, call.variables["server_id"], force=True)

    async def restore(self, call: ApiRequest) -> None:
        """Reject the request, because servers are never soft-deleted."""
        async with self._database.read() as db:
            servers.check_state(await get_unlocked_server(db, call), "restore")

    async def reset_state(self, call: ApiRequest) -> None:
        """Handle `os-resetState`: set the server's VM state and cancel its current operation.

        Jobs that attach or detach a device continue. If the server was still building, the build is
        abandoned and the server's resources are released.
        """
        state = call.body_as(StateArguments)["state"]
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            if row["task_state"] == live_migrations.TASK_STATE:  # Either host may have the guest.
                raise conflict(
                    f"Cannot 'os-resetState' instance {row['id']} while it is in task_state "
                    "migrating. Abort the migration, or evacuate the server if its hosts are down."
                )
            columns = await rescue_rebuild.image_columns_to_restore(db, row)
            await images.cancel_jobs(db, self._service, row["id"], "server.")
            if not servers.is_built(row) and row["task_state"] != "deleting":
                await servers.add_job(db, self._service, call, "server.scrub", row["id"])
            else:
                await self._clean_up_cancelled_jobs(db, call, row)
            columns |= {"vm_state": state, "task_state": None, "old_flavor": None, "old_host": None}
            if row["host"]:
                columns["hints"] = move.hints_without_shelved_image(row)
            if state == states.ACTIVE:
                columns |= {"fault": None}
            await servers.record_action_start(db, self._service, call, row["id"], "reset-state")
            await servers.update(db, self._service, row["id"], **columns)
        self._service.wake()  # Other jobs may have waited for the cancelled ones.

    async def _clean_up_cancelled_jobs(
        self, db: Connection, call: ApiRequest, row: ServerRow
    ) -> None:
        """Release the resources that a server's cancelled jobs left behind.

        Mark open migrations as failed, and queue the deletion of unused rebuild and rescue disks.
        If the server is still on a host, also delete the image that shelving created.
        """
        await move.fail_open_migrations(db, self._service, row)
        if row["host"] and row["hints"].get("shelved_image"):
            await self._service.images.delete(db, row["hints"]["shelved_image"])
        for disk in await servers.get_disks(db, row["id"]):
            if rescue_rebuild.is_leftover_disk(disk, row):
                await servers.add_job(
                    db, self._service, call, "disk.drop", row["id"], disk_id=disk["id"]
                )

    async def reset_network(self, call: ApiRequest) -> None:
        """Do nothing, because guest networks never need a reset."""
        async with self._database.read() as db:
            check_action(await get_unlocked_server(db, call), next(iter(call.body)))
        if call.microversion >= (2, 93):
            raise Fault(410, "The action was removed in this API microversion.")

    async def change_password(self, call: ApiRequest) -> None:
        """Set the guest's administrator password through the QEMU guest agent.

        The server's image must declare that it has the agent.
        """
        async with self._database.read() as db:
            row = await get_unlocked_server(db, call)
        host = servers.check_on_host(row)
        servers.check_state(row, "changePassword")
        if not image_properties.has_agent(row):
            raise conflict("QEMU guest agent is not enabled")
        password = call.body_as(PasswordArguments)["adminPass"]
        try:
            user = image_properties.admin_user(row)
            await self._service.agents.set_password(host, row["id"], user, password)
        except RingstackError as error:
            raise conflict(
                f"Failed to set admin password on {row['id']} because {error.message}"
            ) from None

    async def crash_dump(self, call: ApiRequest) -> None:
        """Reject the request, because hosts do not support crash dumps."""
        if call.microversion < (2, 17):
            raise bad_request("There is no such action: trigger_crash_dump")
        async with self._database.read() as db:
            servers.check_state(await get_unlocked_server(db, call), "trigger_crash_dump")
        raise not_implemented("trigger_crash_dump")

    async def console_output(self, call: ApiRequest) -> JsonObject:
        """Return the last lines of the server's serial console output."""
        line_count = call.body_as(OutputArguments).get("length")
        async with self._database.read() as db:
            row = await get_authorized_server(db, call)
        console_log = await consoles.get_output(self._service, row)
        lines = console_log.split("\n")
        if line_count is not None and line_count >= 0:
            lines = lines[-line_count:] if line_count else []
        return {"output": "\n".join(lines)}

    async def console(self, call: ApiRequest) -> JsonObject:
        """Create a remote console through the legacy actions (up to 2.5)."""
        key = next(iter(call.body))
        if call.microversion >= (2, 6):
            raise Fault(404, "The action is not available in this API microversion.")
        kind = str(call.body_as(ConsoleArguments).get("type") or "")
        protocol = CONSOLE_TYPES[key]
        url = await open_console(self._service, call, protocol, kind)
        return {"console": {"type": kind, "url": url}}


def render_rebuild_response(version: Version, row: ServerRow, body: JsonObject) -> JsonObject:
    """Reduce a server representation to the fields of a rebuild response. This function is pure."""
    if version < (2, 75):
        body = without_extended_attributes(body)
        if version < (2, 54):
            body.pop("key_name", None)
    if version >= (2, 57):
        body.pop("OS-EXT-SRV-ATTR:user_data", None)
        body["user_data"] = row["user_data"]
    return body
