"""In-process server API for other services, modelled on `nova.compute.api.API`.

Methods change rows and queue jobs in the caller's transaction; poll `get` for the result. They
enforce compute's policy, quotas and server locks. The Nova handlers run the same code.

Errors come from `core.errors`, with messages suitable for the caller's client: NotFound for a
server that the caller may not see, Forbidden, OverQuota, Conflict for a locked server or an
unsuitable state, and Refused for an invalid argument. After an error, the caller must roll back.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec
import sqlalchemy as sa

from computed import states
from computed.access import authorize, get_authorized_server, get_unlocked_server
from computed.bare_metal import is_bare_metal
from computed.contract import PAUSED, RUNNING, STOPPED, SUSPENDED
from computed.create import request as create_request
from computed.create import transaction
from computed.db import claims, flavors, hosts, migration_records, servers
from computed.db.quotas import DEFAULTS, QUOTA
from computed.db.servers import DISKS, TABLE, ActionStart
from computed.errors import forbidden, invalid, resource_not_found
from computed.jobs import build, devices, hotplug, images, live_migration_steps, power
from computed.scheduler import select_host
from computed.schemas import Tag
from computed.server_request import ServerRequest
from computed.server_schemas import check_argument, check_server_request
from computed.service import Service
from computed.tables.host import MigrationRow
from computed.tables.job import JobParameters
from computed.tables.server import ServerRow
from computed.tables.server_json import EmbeddedFlavor
from core.api.context import RequestContext
from core.errors import NotFound, Refused
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.table import Partial

POWER_DEADLINE_S = 180
MOVE_DEADLINE_S = 900
# Long enough for an accepted delete to finish after a lengthy storage outage.
DELETE_DEADLINE_S = 86_400


class PowerAction(NamedTuple):
    """The policy rule, desired power state and host command of an action in `states.ACTIONS`."""

    rule: str
    goal: str
    command: str = ""


POWER_ACTIONS = {
    "start": PowerAction("servers:start", RUNNING, "start"),
    "stop": PowerAction("servers:stop", STOPPED),
    "reboot": PowerAction("servers:reboot", RUNNING, "reboot"),
    "reboot_hard": PowerAction("servers:reboot", RUNNING, "reset"),
    "pause": PowerAction("os-pause-server:pause", PAUSED),
    "unpause": PowerAction("os-pause-server:unpause", RUNNING),
    "suspend": PowerAction("os-suspend-server:suspend", SUSPENDED),
    "resume": PowerAction("os-suspend-server:resume", RUNNING),
}


class Server(msgspec.Struct, frozen=True):
    """A server as other services see it. `PortAPI` and `VolumeAPI` describe its devices."""

    id: str
    name: str
    project_id: str
    status: str  # As in Nova's API, such as BUILD, ACTIVE, SHUTOFF or ERROR.
    task_state: str | None  # The operation in progress.
    fault: str  # The reason for the last failure.
    flavor_id: str
    image_id: str  # Empty for a volume-backed server.
    availability_zone: str
    key_name: str | None
    metadata: Mapping[str, str]
    tags: Sequence[str]
    reservation_id: str
    created_us: int
    port_ids: list[str] = []
    volumes: dict[str, str] = {}  # Volume IDs by device name, such as `vdb`.


class ServerAPI:
    """Compute API for services in the same process."""

    quota, quota_names = QUOTA, tuple(DEFAULTS)

    def __init__(self, service: Service) -> None:
        self._service = service

    def _caller(self, context: RequestContext) -> RequestContext:
        """Return the caller's context under compute's policy.

        A Compute API request keeps its own context, which records that policy was enforced.
        """
        if context.policy is self._service.policy:
            return context
        caller, identity = context.with_policy(self._service.policy), context.identity
        caller.variables = {"project_id": identity.project_id, "user_id": identity.user_id}
        return caller

    async def _for_action(
        self, db: Connection, context: RequestContext, server_id: str, rule: str, action: str
    ) -> ServerRow:
        row = await get_unlocked_server(db, self._caller(context), server_id, rule)
        servers.check_state(row, action)
        return row

    async def create(
        self, db: Connection, context: RequestContext, request: ServerRequest
    ) -> list[Server]:
        """Create as many servers, from `min_count` to `max_count`, as the quotas allow.

        A server for which no host or address is available is returned with the status ERROR. An
        unknown flavor, image, network, volume or key pair raises Refused, not NotFound. So does a
        value whose length or format the Compute API would reject.
        """
        check_server_request(request)
        caller = self._caller(context)
        resolved = await transaction.resolve_request(db, self._service, caller, request)
        return await _to_servers(db, await transaction.create(db, self._service, caller, resolved))

    async def get(self, db: Connection, context: RequestContext, server_id: str) -> Server:
        """Return a server. A server is NotFound once its deletion has finished."""
        row = await get_authorized_server(db, self._caller(context), server_id, "servers:show")
        return (await _to_servers(db, [row]))[0]

    async def list(
        self, db: Connection, context: RequestContext, ids: Collection[str] | None = None
    ) -> Sequence[Server]:
        """Return the servers of the caller's project, or those of them in `ids`, oldest first."""
        authorize(self._caller(context), "servers:detail")
        where = [TABLE.c.project_id == context.identity.project_id, TABLE.c.deleted_us == 0]
        if ids is not None:
            where.append(TABLE.c.id.in_(ids))
        query = sa.select(TABLE).where(*where).order_by(TABLE.c.number)
        return await _to_servers(db, await rows.fetch_all(db, query))

    async def delete(
        self, db: Connection, context: RequestContext, server_id: str, *, force: bool = False
    ) -> None:
        """Mark a server as deleting, cancel its other jobs and add the delete job.

        The call is idempotent until the server is gone. There is no soft delete, so `force` only
        selects another policy rule.

        As in Nova, a server with no host, disks or interfaces is deleted immediately, without a
        job. Such a server may be in ERROR, and a client that still saw this status after its delete
        request would conclude that the delete had failed.
        """
        service, rule = self._service, "os-deferred-delete:force" if force else "servers:delete"
        row = await get_unlocked_server(db, self._caller(context), server_id, rule)
        wake_jobs = partial(service.observed_state_changed.wake, server_id)
        after_commit(db, f"server {server_id}", wake_jobs)
        if row["task_state"] == "deleting":
            return
        if row["vm_state"] == states.DELETED:
            raise resource_not_found("Instance", server_id)
        if detaching_ids := await servers.detaching_disk_ids(db, server_id):
            # Keep a volume that is being detached, even if it was to be deleted with the server.
            detaching = (DISKS.c.id.in_(detaching_ids), DISKS.c.hidden.is_(False))
            await rows.update_where(db, DISKS, {"delete_with_server": False}, *detaching)
        await live_migration_steps.cancel_for_delete(db, service, row)
        await images.cancel_jobs(db, service, server_id)
        disks = await servers.get_disks(db, server_id)
        attached = [disk["attachment_id"] for disk in disks if disk["attachment_id"]]
        await service.volumes.attachments_expire(db, attached)
        if not row["host"] and not disks and not await servers.get_nics(db, server_id):
            action_id = await servers.record_action_start(
                db, service, context, server_id, "delete", event="compute_delete"
            )
            await build.finish_delete(db, service, row, action_id)
            return
        action = ActionStart("delete", "server.delete", "deleting", DELETE_DEADLINE_S)
        columns: Partial[ServerRow] = {"progress": 0, "present": False}
        await servers.start_action(db, service, context, row, action, columns)

    async def start(self, db: Connection, context: RequestContext, server_id: str) -> None:
        """Start a stopped server."""
        await self.change_power(db, context, server_id, "start")

    async def stop(self, db: Connection, context: RequestContext, server_id: str) -> None:
        """Shut a server down."""
        await self.change_power(db, context, server_id, "stop")

    async def reboot(
        self, db: Connection, context: RequestContext, server_id: str, *, hard: bool = False
    ) -> None:
        """Reboot a server through the guest, or by resetting its power if `hard` is set."""
        await self.change_power(db, context, server_id, "reboot_hard" if hard else "reboot")

    async def change_power(
        self, db: Connection, context: RequestContext, server_id: str, action: str
    ) -> None:
        """Set the desired power state for one of `POWER_ACTIONS`, and add the power job."""
        service, (rule, goal, command) = self._service, POWER_ACTIONS[action]
        row = await self._for_action(db, context, server_id, rule, action)
        servers.check_on_host(row)
        await power.cancel_pending_power_change(db, service, server_id)
        columns = servers.power_request_columns(row, goal, command)
        # The state was reset manually during a rescue, so boot from the server's own disk again.
        if command and row["rescue"]:
            columns["rescue"] = None
            disk_id = row["rescue"]["disk_id"]
            await servers.add_job(db, service, context, "disk.drop", server_id, disk_id=disk_id)
        name, task_state = action.removesuffix("_hard"), states.ACTIONS[action].task_state
        start = ActionStart(name, "server.power", task_state, POWER_DEADLINE_S)
        params = JobParameters(power=goal, number=columns["command_number"] if command else 0)
        await servers.start_action(db, service, context, row, start, columns, **params)

    async def resize(
        self,
        db: Connection,
        context: RequestContext,
        server_id: str,
        flavor_id: str,
        *,
        start: bool = False,
        keep_root_size: bool = False,
    ) -> None:
        """Resize a server. It then has the status VERIFY_RESIZE until confirmed or reverted.

        With `start`, the server is started instead, and the resize is confirmed. With
        `keep_root_size`, a flavor with a smaller disk is accepted, and the root disk is unchanged.
        """
        for rule in ("servers:start", "servers:confirm_resize") if start else ():
            await get_unlocked_server(db, self._caller(context), server_id, rule)
        row = await self._for_action(db, context, server_id, "servers:resize", "resize")
        servers.check_on_host(row)
        if flavor_id.rpartition("/")[2] == row["flavor_id"]:
            raise invalid("When resizing, instances must change flavor!")
        old = row["flavor"]
        new = flavors.embedded_flavor(await create_request.get_flavor(db, context, flavor_id))
        if is_bare_metal(new):
            raise invalid("A virtual server cannot be resized to a bare-metal flavor.")
        if row["image_id"] and new["disk_gb"] < old["disk_gb"] and not keep_root_size:
            if new["disk_gb"] == 0:
                raise invalid("Resize to zero disk flavor is not allowed.")
            raise invalid("Resizing down: a disk cannot shrink.")
        if new["ephemeral_gb"] < old["ephemeral_gb"]:
            raise invalid("Resizing down: an ephemeral disk cannot shrink.")
        increase = {"cores": new["vcpus"] - old["vcpus"], "ram": new["ram_mb"] - old["ram_mb"]}
        await QUOTA.check(db, row["project_id"], increase, row["user_id"])
        await self._start_migration(db, context, row, new_flavor=new, start=start)

    async def migrate(
        self, db: Connection, context: RequestContext, server_id: str, host: str = ""
    ) -> None:
        """Cold-migrate a server to `host` or any other host, to be confirmed like a resize."""
        row = await self._for_action(db, context, server_id, "os-migrate-server:migrate", "migrate")
        if host:
            authorize(self._caller(context), "os-migrate-server:migrate:host", row)
        if host == servers.check_on_host(row):
            raise invalid("The server is already on the requested host.")
        if host:
            await hosts.check_exists(db, host)
        await self._start_migration(db, context, row, host=host)

    async def live_migrate(
        self,
        db: Connection,
        context: RequestContext,
        server_id: str,
        host: str = "",
        *,
        force: bool = False,
    ) -> str:
        """Live-migrate a server to `host` or any other host, and return the migration's ID.

        The status is MIGRATING until the server has moved, or has stayed after a failure. With
        `force`, `host` is exempt from zones, server groups, traits and hints. Refused explains why
        no host can receive the server.
        """
        rule = "os-migrate-server:migrate_live"
        row = await self._for_action(db, context, server_id, rule, "os-migrateLive")
        servers.check_on_host(row)
        if host:
            await hosts.check_exists(db, host)
        return await live_migration_steps.start(db, self._service, context, row, host, force=force)

    async def _start_migration(
        self,
        db: Connection,
        context: RequestContext,
        row: ServerRow,
        *,
        new_flavor: EmbeddedFlavor | None = None,
        host: str = "",
        start: bool = False,
    ) -> None:
        """Select a target host, claim resources on it and start a resize or cold migration.

        The server's claim on its current host is transferred to the migration, for a later revert.
        """
        service, flavor = self._service, new_flavor or row["flavor"]
        migration_id = service.new_id()
        owner: claims.Owner = {"project_id": row["project_id"], "user_id": row["user_id"]}
        await claims.move(db, service, row["id"], migration_id, owner=owner | {"kind": "MIGRATION"})
        excluded = frozenset(() if new_flavor else [servers.host_of(row)])
        spec = await select_host.build_request_spec(
            db, {**row, "flavor": flavor}, host=host, excluded=excluded
        )
        selection = await select_host.select_and_claim(db, service, row, spec)
        if selection.host is None:
            raise invalid(selection.summary())
        kind, name = ("resize", "resize") if new_flavor else ("migration", "migrate")
        target = selection.host.name
        record: Partial[MigrationRow] = {"kind": kind, "target": target}
        record["new_flavor_id"] = flavor["id"]
        await migration_records.add(db, service, context, row, migration_id, record)
        action = ActionStart(name, "server.resize", "resize_prep", MOVE_DEADLINE_S)
        params = JobParameters(flavor=flavor, host=target, migration_id=migration_id)
        if start:
            params["power_on"] = True
        await servers.start_action(db, service, context, row, action, {"progress": 0}, **params)

    async def confirm_resize(self, db: Connection, context: RequestContext, server_id: str) -> None:
        """Confirm a resize or migration and release the claim on the source host."""
        service, action = self._service, "confirmResize"
        row = await self._for_action(db, context, server_id, "servers:confirm_resize", action)
        migration_id = await _unconfirmed_migration_id(db, server_id)
        action_id = await servers.record_action_start(
            db, service, context, server_id, action, event="compute_confirm_resize"
        )
        await claims.release(db, service, migration_id)
        await migration_records.set_status(db, service, migration_id, "confirmed")
        state = states.ACTIVE if row["power"] == RUNNING else states.STOPPED
        await servers.update(db, service, server_id, vm_state=state, old_flavor=None, old_host=None)
        await servers.record_action_finish(db, service, action_id, host=row["host"])

    async def revert_resize(self, db: Connection, context: RequestContext, server_id: str) -> None:
        """Revert a server to its previous flavor and host."""
        row = await self._for_action(
            db, context, server_id, "servers:revert_resize", "revertResize"
        )
        migration_id = await _unconfirmed_migration_id(db, server_id)
        await migration_records.set_status(db, self._service, migration_id, "reverting")
        action = ActionStart("revertResize", "server.revert", "resize_reverting", MOVE_DEADLINE_S)
        power_on = row["power"] == RUNNING
        assert row["old_host"] is not None, "a resized server has a previous host"
        params = JobParameters(host=row["old_host"], migration_id=migration_id, power_on=power_on)
        await servers.start_action(db, self._service, context, row, action, **params)

    async def attach_volume(
        self,
        db: Connection,
        context: RequestContext,
        server_id: str,
        volume_id: str,
        *,
        tag: str | None = None,
        delete_on_termination: bool = False,
        allow_multiattach: bool = True,
    ) -> str:
        """Reserve a volume, add the job that attaches it and return its device name, such as `vdb`.

        `allow_multiattach` accepts a multiattach volume that is already in use.
        """
        check_argument(tag, Tag | None, "tag")
        service, rule = self._service, "os-volumes-attachments:create"
        row = await self._for_action(db, context, server_id, rule, "attach_volume")
        disks = await servers.get_disks(db, server_id)
        if any(disk["volume_id"] == volume_id for disk in disks):
            raise invalid(
                f"Invalid volume: volume {volume_id} is already attached to instance {server_id}"
            )
        try:
            volume = await service.volumes.volume(db, context, volume_id)
        except NotFound:
            raise resource_not_found("Volume", volume_id) from None
        shared = volume.multiattach and volume.status == "in-use"
        if shared and not allow_multiattach:
            raise invalid(
                "Multiattach volumes are only supported starting with compute API version 2.60"
            )
        if volume.status != "available" and not shared:
            raise invalid(
                f"Invalid input received: Invalid volume: Volume {volume_id} status must be "
                f"available, but it is {volume.status}."
            )
        device = create_request.next_device_name({disk["device"] for disk in disks})
        disk = create_request.disk_row(service, "volume", volume_id, device=device, tag=tag)
        disk |= {"server_id": server_id, "volume_id": volume_id, "size_gb": volume.size_gb}
        disk |= {"delete_with_server": delete_on_termination, "position": len(disks)}
        await rows.insert(db, DISKS, disk)
        try:
            await devices.claim_disk(db, service, row, disk)
        except Refused as error:
            raise invalid(error.message) from None
        action = ActionStart("attach_volume", "disk.attach", row["task_state"])
        await servers.start_action(db, service, context, row, action, part_id=disk["id"])
        return device

    async def detach_volume(
        self, db: Connection, context: RequestContext, server_id: str, volume_id: str
    ) -> None:
        """Add the job that detaches a volume. Detaching the root volume is Forbidden."""
        rule = "os-volumes-attachments:delete"
        row = await self._for_action(db, context, server_id, rule, "detach_volume")
        disk = await servers.get_attached_disk(db, server_id, volume_id)
        if disk["boot_index"] == 0:
            raise forbidden(f"Can't detach root device volume {volume_id}")
        await hotplug.cancel_pending_attach(db, self._service, server_id, disk["id"])
        action = ActionStart("detach_volume", "disk.detach", row["task_state"])
        await servers.start_action(db, self._service, context, row, action, part_id=disk["id"])


async def _unconfirmed_migration_id(db: Connection, server_id: str) -> str:
    migration = await migration_records.get_unconfirmed(db, server_id)
    if migration is None:
        raise invalid("Instance has not been resized.")
    return migration["id"]


async def _to_servers(db: Connection, server_rows: Sequence[ServerRow]) -> list[Server]:
    by_id = {}
    for row in server_rows:
        status = states.status_of(row["vm_state"], row["task_state"])
        fault = row["fault"]["message"] if row["fault"] else ""
        by_id[row["id"]] = msgspec.convert({**row, "status": status, "fault": fault}, Server)
    for nic in await servers.get_nics(db, *by_id):
        if nic["port_id"]:
            by_id[nic["server_id"]].port_ids.append(nic["port_id"])
    for disk in filter(servers.is_attached_volume, await servers.get_disks(db, *by_id)):
        by_id[disk["server_id"]].volumes[disk["device"]] = servers.volume_id_of(disk)
    return list(by_id.values())
