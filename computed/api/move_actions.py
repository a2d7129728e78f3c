"""Server actions that move a server: resize, migrate, evacuate and shelve."""

from __future__ import annotations

from typing import Annotated, Any, NotRequired, TypedDict

from computed import states
from computed.access import get_unlocked_server
from computed.api.base import Resource, check_internal
from computed.create import request as create_request
from computed.db import hosts, servers
from computed.db.servers import ActionStart
from computed.evacuation.start import start_evacuation
from computed.jobs import live_migration_steps
from computed.rules import API
from computed.scheduler import select_host
from computed.schemas import NULL_AS_EMPTY, NoArguments, NonEmptyText
from computed.server_api import MOVE_DEADLINE_S
from computed.server_schemas import DiskConfig
from computed.tables.server import ServerRow
from computed.tables.server_json import SchedulerHints
from core.api.action import Action
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request, conflict
from core.api.fields import Flag, ShortText
from core.api.validation import closed, since, until, validate
from core.sql.database import Connection
from core.sql.table import Partial

_DiskConfigField = TypedDict("_DiskConfigField", {"OS-DCF:diskConfig": DiskConfig}, total=False)


@closed
class ResizeArguments(_DiskConfigField):
    """The arguments of `resize`."""

    flavorRef: Any  # noqa: N815
    start: NotRequired[bool]  # Only for internal callers.


@closed
class MigrateArguments(TypedDict, total=False):
    """The arguments of `migrate`, from microversion 2.56."""

    host: NonEmptyText | None


@closed
class EvacuateArguments(TypedDict, total=False):
    """The arguments of `evacuate`."""

    host: NonEmptyText
    adminPass: ShortText
    onSharedStorage: Annotated[Flag, until((2, 14))]
    force: Annotated[Flag, since((2, 29)), until((2, 68))]


@closed
class UnshelveFields(TypedDict, total=False):
    """The destination of `unshelve`."""

    availability_zone: NonEmptyText | None
    host: Annotated[NonEmptyText, since((2, 91))]


UnshelveArguments = Annotated[UnshelveFields, NULL_AS_EMPTY]


class MoveActions(Resource):
    """Handlers for the actions that move a server."""

    def actions(self) -> list[Action]:
        return [
            Action("resize", f"{API}servers:resize", self.resize, 202, ResizeArguments),
            Action("confirmResize", f"{API}servers:confirm_resize", self.confirm, 204, NoArguments),
            Action("revertResize", f"{API}servers:revert_resize", self.revert, 202, NoArguments),
            Action("migrate", f"{API}os-migrate-server:migrate", self.migrate, 202),
            Action("evacuate", f"{API}os-evacuate", self.evacuate, 200, EvacuateArguments),
            Action("shelve", f"{API}os-shelve:shelve", self.shelve, 202, NoArguments),
            Action(
                "shelveOffload", f"{API}os-shelve:shelve_offload", self.offload, 202, NoArguments
            ),
            Action("unshelve", f"{API}os-shelve:unshelve", self.unshelve, 202, UnshelveArguments),
        ]

    async def _server_for_action(self, db: Connection, call: ApiRequest, action: str) -> ServerRow:
        row = await get_unlocked_server(db, call)
        servers.check_state(row, action)
        return row

    async def resize(self, call: ApiRequest) -> None:
        fields, server_id = call.body_as(ResizeArguments), call.variables["server_id"]
        if "start" in fields:
            check_internal(call, "start")
        flavor_id, start = str(fields["flavorRef"]), fields.get("start", False)
        async with self._database.write() as db:
            await self._server_api.resize(db, call, server_id, flavor_id, start=start)
            if disk_config := fields.get("OS-DCF:diskConfig"):
                await servers.update(db, self._service, server_id, disk_config=disk_config)

    async def migrate(self, call: ApiRequest) -> None:
        host = ""
        # Earlier microversions ignore the arguments.
        if call.microversion >= (2, 56) and call.body["migrate"] is not None:
            host = validate(call.body["migrate"], MigrateArguments, "migrate").get("host") or ""
        async with self._database.write() as db:
            await self._server_api.migrate(db, call, call.variables["server_id"], host)

    async def confirm(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            await self._server_api.confirm_resize(db, call, call.variables["server_id"])

    async def revert(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            await self._server_api.revert_resize(db, call, call.variables["server_id"])

    async def evacuate(self, call: ApiRequest) -> ApiResponse:
        """Move the server off a host that is down; raise Fault 400 if the host is up."""
        fields = call.body_as(EvacuateArguments)
        async with self._database.write() as db:
            row = await get_unlocked_server(db, call)
            row = await live_migration_steps.interrupt_for_evacuation(db, self._service, row)
            servers.check_state(row, "evacuate")
            servers.check_on_host(row)
            await self._evacuate(db, call, row, fields.get("host") or "")
        if call.microversion < (2, 14):
            password = fields.get("adminPass") or create_request.generate_password(self._service)
            return ApiResponse({"adminPass": password})
        return ApiResponse(None, 200)

    async def _evacuate(self, db: Connection, call: ApiRequest, row: ServerRow, host: str) -> None:
        source_host = await hosts.get_by_name(db, servers.host_of(row))
        if source_host is not None and hosts.is_alive(self._service, source_host):
            raise bad_request(f"Compute service of {row['host']} is still in use.")
        if host and await hosts.get_by_name(db, host) is None:
            raise bad_request(f"Compute host {host[:80]} not found.")
        if host == row["host"]:
            raise bad_request("The target host can't be the same one.")
        request_spec = await select_host.build_request_spec(
            db, row, host=host, excluded=frozenset({servers.host_of(row)})
        )
        power_on = row["vm_state"] != states.STOPPED and call.microversion < (2, 95)
        await start_evacuation(db, self._service, call, row, request_spec, power_on=power_on)

    async def shelve(self, call: ApiRequest) -> None:
        """Snapshot the server's disk to an image and remove the server from its host."""
        async with self._database.write() as db:
            row = await self._server_for_action(db, call, "shelve")
            servers.check_on_host(row)
            image_id = ""
            if row["image_id"]:
                name = f"{row['name']}-shelved"
                image_id = await create_request.create_queued_image(
                    db, self._service, call, row, name, {}
                )
            hints: SchedulerHints = {**row["hints"], "shelved_image": image_id}
            action_start = ActionStart("shelve", "server.shelve", "shelving", MOVE_DEADLINE_S)
            await servers.start_action(
                db, self._service, call, row, action_start, {"hints": hints}, image_id=image_id
            )

    async def offload(self, call: ApiRequest) -> None:
        """Reject the request, because shelving already offloads the server."""
        async with self._database.read() as db:
            await self._server_for_action(db, call, "shelveOffload")
        raise conflict("The server is already offloaded.")

    async def unshelve(self, call: ApiRequest) -> None:
        """Schedule a shelved server onto a host again."""
        fields = call.body_as(UnshelveArguments)
        version = call.microversion
        if fields and version < (2, 77):
            raise bad_request("Invalid input for field 'unshelve': it is not of type 'null'")
        if call.body["unshelve"] == {} and (2, 77) <= version < (2, 91):
            raise bad_request("'availability_zone' is a required property")
        if "host" in fields:
            call.allow(f"{API}os-shelve:unshelve_to_host")
        async with self._database.write() as db:
            row = await get_unlocked_server(db, call)
            # A built server without a host must be offloaded, even if an operator has reset its
            # state.
            offloaded = servers.is_built(row) and not row["host"]
            servers.check_state(
                {**row, "vm_state": states.OFFLOADED} if offloaded else row, "unshelve"
            )
            if "availability_zone" in fields:
                zone = fields["availability_zone"]
                if zone is not None and zone not in await hosts.zones(db):
                    raise bad_request(
                        f"The requested availability zone is not available: {zone[:80]}"
                    )
                row = {**row, "pinned_zone": zone}
            request_spec = await select_host.build_request_spec(
                db, row, host=fields.get("host", "")
            )
            selection = await select_host.select_and_claim(db, self._service, row, request_spec)
            if selection.host is None:
                raise conflict(selection.summary())
            columns: Partial[ServerRow] = {
                "host": selection.host.name,
                "availability_zone": selection.host.zone,
                "pinned_zone": row["pinned_zone"],
                "observed_power": "absent",
                "observed": {"disks": [], "interfaces": []},
            }
            action_start = ActionStart("unshelve", "server.unshelve", "unshelving", MOVE_DEADLINE_S)
            image_id = row["hints"].get("shelved_image", "")
            await servers.start_action(
                db, self._service, call, row, action_start, columns, image_id=image_id
            )
