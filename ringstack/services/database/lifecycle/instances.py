"""The reconciler's reads of a replica set, and the actions that it performs on an instance."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, cast

import msgspec

from blockd.read_model import volume
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import format_seconds
from networkd.read_model import floatingip
from ringstack.services.database import tables
from ringstack.services.database.lifecycle import backups, desired, operations, records, resources
from ringstack.services.database.lifecycle.plan import Action, Kind
from ringstack.services.database.service import Service
from ringstack.services.database.tables import InstanceRow, backup, instance
from ringstack.services.managed_guests.contract import Guest, GuestRequest


async def _read_member(db: Connection, row: InstanceRow, guest: Guest | None) -> desired.Member:
    disk = await rows.by_id(db, volume, row["volume_id"])
    group = await rows.by_id(db, tables.configuration, row["configuration_id"])
    floating_ip = await rows.by_id(db, floatingip, row["floating_ip_id"])
    is_reading = backup.c.status.in_(operations.RUNNING_BACKUP) | (backup.c.snapshot_id != "")
    has_backup = await rows.count(db, backup, backup.c.instance_id == row["id"], is_reading) > 0
    is_cloned = row["step"] == "delete" and await backups.is_being_cloned(db, row["volume_id"])
    return desired.Member(
        row,
        await records.read_catalog(db, row),
        group["settings"] if group else {},
        guest,
        volume_status=disk["status"] if disk else "",
        volume_gb=disk["size"] if disk else 0,
        is_volume_needed=has_backup or is_cloned,
        has_running_backup=has_backup,
        floating_port_id=(floating_ip and floating_ip["port_id"]) or "",
    )


async def read_replica_set(
    db: Connection, service: Service, instance_id: str
) -> desired.ReplicaSet:
    """Return the replica set of an instance, which is empty if the instance does not exist."""
    if (row := await rows.by_id(db, instance, instance_id)) is None:
        return {}
    members = await records.replica_set(db, row)
    guests = await service.guests.get(db, [member["id"] for member in members])
    return {m["id"]: await _read_member(db, m, guests.get(m["id"])) for m in members}


@dataclass(frozen=True)
class Executor:
    """The implementation of `plan.Action`, with one method for each kind."""

    db: Connection
    service: Service
    member: desired.Member
    members: desired.ReplicaSet
    action: Action

    async def run(self) -> None:
        """Perform the action and set its columns."""
        handlers: dict[Kind, Callable[[], Awaitable[None]]] = {
            "send_state": self._send_state,
            "issue_certificate": self._issue_certificate,
            "associate": self._associate,
            "clone_primary": self._clone_primary,
            "create_guest": self._create_guest,
            "stop_server": self._stop_server,
            "switch_primary": self._switch_primary,
            "scheduled_backup": self._scheduled_backup,
            "release": self._release,
            "delete_volume": self._delete_volume,
            "remove": self._remove,
        }
        if self.action.kind != "update":
            await handlers[self.action.kind]()
        if self.action.columns:
            await self._set(**self.action.columns)

    async def _set(self, **columns: object) -> None:
        await records.update(self.db, self.service, self.member.row, cast("Any", columns))

    @property
    def _guest(self) -> Guest:
        assert self.member.guest is not None
        return self.member.guest

    async def _issue_certificate(self) -> None:
        row, addresses = self.member.row, self.action.columns["tls_addresses"]
        pair = await self.service.guests.server_certificate(row["id"], addresses)
        await self._set(
            tls=self.service.seal(row["project_id"], msgspec.json.encode(pair).decode())
        )

    async def _send_state(self) -> None:
        service, row = self.service, self.member.row

        def unseal(sealed: str | None) -> str | None:
            return sealed and service.unseal(row["project_id"], sealed)

        state = desired.desired_state(self.member, self.members)
        key, certificate = msgspec.json.decode(service.unseal(row["project_id"], row["tls"]))
        secrets = {
            "users": [{**user, "password": unseal(user["password"])} for user in state["users"]],
            "root_password": unseal(state["root_password"]),
            "replication_password": unseal(state["replication_password"]),
            "tls": {
                "key": key,
                "certificate": certificate,
                "ca": await service.guests.ca_certificate(),
            },
        }
        await service.guests.set_desired(self.db, row["id"], {**state, **secrets})
        await service.guests.set_ingress(
            self.db, row["id"], desired.ingress_rules(self.member, self.members)
        )

    async def _associate(self) -> None:
        floating_ip_id = self.member.row["floating_ip_id"]
        await resources.associate(self.db, self.service, floating_ip_id, self._guest.port_id)

    async def _clone_primary(self) -> None:
        row = self.member.row
        source = {"source_volid": self.members[row["replica_of"]].row["volume_id"]}
        await self._set(volume_id=await resources.create_volume(self.db, self.service, row, source))

    async def _create_guest(self) -> None:
        row, guests = self.member.row, self.service.guests
        images = {image.id: image for image in await guests.images(self.db, row["engine"])}
        if row["image_id"] not in images:
            raise Refused("NoImage", f"The image {row['image_id']} has been deleted.")
        request = GuestRequest(
            id=row["id"],
            project_id=row["project_id"],
            name=row["name"],
            image=images[row["image_id"]],
            flavor_id=row["flavor_id"],
            network_id=row["network_id"],
            desired={},
            subnet_id=row["subnet_id"],
            address=row["address"],
            volume_id=row["volume_id"],
            availability_zone=row["availability_zone"],
            server_group_id=row["server_group_id"],
        )
        await self._set(server_id=(await guests.create(self.db, request)).server_id)

    async def _stop_server(self) -> None:
        context = await self.service.guests.context(self.db)
        await self.service.servers.stop(self.db, context, self._guest.server_id)

    async def _switch_primary(self) -> None:
        """Make the successor the primary of all replicas, and move the public address to it."""
        db, service = self.db, self.service
        old, new = self.member.row, self.members[self.action.successor_id].row
        for member in self.members.values():
            if member.row["replica_of"]:
                replica_of = "" if member.row is new else new["id"]
                await records.update(db, service, member.row, {"replica_of": replica_of})
        moved: list[str] = []
        if old["is_public"] and not new["is_public"]:  # Trove's clients expect theirs to stay.
            # The address keeps its clients, so their address ranges move with it.
            moved += ["is_public", "floating_ip_id", "public_address", "allowed_cidrs"]
            for row in old, new:
                if self.members[row["id"]].floating_port_id:
                    await resources.associate(db, service, row["floating_ip_id"], None)
        if not new["backup_time"]:
            moved += ["backup_time", "backup_retention_days", "next_backup_us"]
        of_old, of_new = ({name: row.get(name) for name in moved} for row in (old, new))
        step = records.step_columns(service.now_us(), new["status"], "take_over")
        # The replicated ledger makes the successor skip the tombstones whose effects it has.
        step["tombstones"] = old["tombstones"]
        await records.update(db, service, new, cast("Any", of_old | step))
        # An ejected primary retains them for its branches.
        remaining = [] if self.action.columns.get("replica_of") else old["tombstones"]
        await self._set(**of_new, tombstones=remaining, tombstone_position=-1)

    async def _scheduled_backup(self) -> None:
        row, now_us = self.member.row, self.service.now_us()
        name = f"scheduled-{format_seconds(now_us)}"
        await self._set(next_backup_us=operations.next_backup_us(row["backup_time"], now_us))
        try:
            async with self.service.database.write() as db:
                await operations.create_backup(db, self.service, row, name, is_scheduled=True)
        except Refused as error:
            await self._set(fault=f"The scheduled backup failed: {error.message}", fault_us=now_us)

    async def _release(self) -> None:
        row = self.member.row
        await resources.delete(self.db, self.service, resources.FLOATING_IPS, row["floating_ip_id"])
        await self.service.guests.delete(self.db, row["id"])

    async def _delete_volume(self) -> None:
        context = await self.service.guests.context(self.db)
        await self.service.volumes.delete(self.db, context, self.member.row["volume_id"])

    async def _remove(self) -> None:
        db, row = self.db, self.member.row
        await rows.delete(db, instance, instance.c.id == row["id"])
        if not await rows.count(db, instance, instance.c.server_group_id == row["server_group_id"]):
            await resources.delete(
                db, self.service, resources.SERVER_GROUPS, row["server_group_id"]
            )
