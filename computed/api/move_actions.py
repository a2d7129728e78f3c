"""Server actions that move a server: resize, migrate, evacuate and shelve."""

from __future__ import annotations

from typing import Any

from computed import states
from computed.access import get_authorized_server, policy_target
from computed.create import request as create_request
from computed.db import claims, flavors, hosts, migration_records, quotas, servers
from computed.db.servers import ActionStart
from computed.fault import not_implemented
from computed.scheduler import select_host
from computed.schemas import empty, flag
from computed.server_schemas import DISK_CONFIG
from computed.service import Service
from core.api.action import Action
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request, conflict
from core.api.schema import ObjectSchema, any_value, nullable, text
from core.sql.database import Connection
from core.sql.rows import Row

API = "os_compute_api:"
MOVE_DEADLINE_S = 900
RESIZE = ObjectSchema(
    {"flavorRef": any_value, "OS-DCF:diskConfig": DISK_CONFIG}, ["flavorRef"], more=False
)
MIGRATE_TO = nullable(ObjectSchema({"host": nullable(text(1, 255))}, more=False))
EVACUATE = ObjectSchema(
    {"host": text(1, 255), "adminPass": text(0, 255), "onSharedStorage": flag, "force": flag},
    more=False,
)
UNSHELVE = nullable(
    ObjectSchema({"availability_zone": nullable(text(1, 255)), "host": text(1, 255)}, more=False)
)
LIVE_MIGRATE = ObjectSchema(
    {
        "host": nullable(text(1, 255)),
        "block_migration": any_value,
        "disk_over_commit": any_value,
        "force": flag,
    },
    ["host"],
)


class MoveActions:
    """Handlers for the actions that move a server."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def actions(self) -> list[Action]:
        return [
            Action("resize", f"{API}servers:resize", self.resize, 202, RESIZE),
            Action("confirmResize", f"{API}servers:confirm_resize", self.confirm, 204, empty),
            Action("revertResize", f"{API}servers:revert_resize", self.revert, 202, empty),
            Action("migrate", f"{API}os-migrate-server:migrate", self.migrate, 202, any_value),
            Action("evacuate", f"{API}os-evacuate", self.evacuate, 200, EVACUATE),
            Action("shelve", f"{API}os-shelve:shelve", self.shelve, 202, empty),
            Action("shelveOffload", f"{API}os-shelve:shelve_offload", self.offload, 202, empty),
            Action("unshelve", f"{API}os-shelve:unshelve", self.unshelve, 202, UNSHELVE),
            Action(
                "os-migrateLive",
                f"{API}os-migrate-server:migrate_live",
                self.live_migrate,
                202,
                LIVE_MIGRATE,
            ),
        ]

    async def _server_for_action(self, db: Connection, call: ApiRequest, action: str) -> Row:
        row = await get_authorized_server(db, call)
        servers.check_unlocked(call, row)
        servers.check_state(row, action)
        return row

    async def resize(self, call: ApiRequest) -> None:
        """Resize the server to another flavor."""
        fields = call.body["resize"]
        async with self._database.read() as db:
            row = await self._server_for_action(db, call, "resize")
            servers.check_on_host(row)
            flavor_id = str(fields["flavorRef"]).rpartition("/")[2]
            if flavor_id == row["flavor_id"]:
                raise bad_request("When resizing, instances must change flavor!")
            flavor = await create_request.get_flavor(db, call, fields["flavorRef"])
        if row["image_id"] and flavor["disk_gb"] < row["flavor"]["disk_gb"]:
            if flavor["disk_gb"] == 0:
                raise bad_request("Resize to zero disk flavor is not allowed.")
            raise bad_request("Resizing down: a disk cannot shrink.")
        if flavor["ephemeral_gb"] < row["flavor"]["ephemeral_gb"]:
            raise bad_request("Resizing down: an ephemeral disk cannot shrink.")
        async with self._database.write() as db:
            row = await self._server_for_action(db, call, "resize")
            old, new = row["flavor"], flavors.embedded_flavor(flavor)
            increase = {
                "cores": new["vcpus"] - old["vcpus"],
                "ram": new["ram_mb"] - old["ram_mb"],
            }
            increase = {name: amount for name, amount in increase.items() if amount > 0}
            await quotas.check(db, row["project_id"], row["user_id"], increase)
            if fields.get("OS-DCF:diskConfig"):
                columns = {"disk_config": fields["OS-DCF:diskConfig"]}
                await servers.update(db, self._service, row["id"], **columns)
            await self._start_migration(db, call, row, flavor=new, kind="resize")
        self._service.wake()

    async def migrate(self, call: ApiRequest) -> None:
        """Cold-migrate the server to another host, keeping its flavor."""
        host = ""
        if call.microversion >= (2, 56):  # Earlier microversions ignore the body.
            fields = call.body["migrate"]
            MIGRATE_TO(fields, "migrate")
            host = (fields or {}).get("host") or ""
        async with self._database.write() as db:
            row = await self._server_for_action(db, call, "migrate")
            if host:
                call.allow(f"{API}os-migrate-server:migrate:host", of=policy_target(row))
            servers.check_on_host(row)
            if host and await hosts.get_by_name(db, host) is None:
                raise bad_request(f"Compute host {host[:80]} could not be found.")
            if host == row["host"]:
                raise bad_request("The server is already on the requested host.")
            await self._start_migration(
                db, call, row, flavor=row["flavor"], kind="migration", host=host
            )
        self._service.wake()

    async def _start_migration(
        self, db: Connection, call: ApiRequest, row: Row, *, flavor: Row, kind: str, host: str = ""
    ) -> None:
        """Select a target host, claim resources on it and start a resize or cold migration.

        The server's claim on its current host is transferred to the migration, for a later revert.

        Raises:
            Fault: 400 if no host is suitable.
        """
        migration_id = self._service.new_id()
        owner = {"project_id": row["project_id"], "user_id": row["user_id"]}
        await claims.move(
            db, self._service, row["id"], migration_id, owner={**owner, "kind": "MIGRATION"}
        )
        excluded = frozenset({row["host"]}) if kind == "migration" else frozenset()
        request_spec = await select_host.build_request_spec(
            db, {**row, "flavor": flavor}, host=host, excluded=excluded
        )
        selection = await select_host.select_and_claim(db, self._service, row, request_spec)
        if selection.host is None:
            raise bad_request(selection.summary())
        target = selection.host.name
        columns = {
            "kind": kind,
            "target": target,
            "old_flavor_id": row["flavor_id"],
            "new_flavor_id": flavor["id"],
        }
        await migration_records.add(db, self._service, call, row, migration_id, columns)
        action_start = ActionStart(
            "resize" if kind == "resize" else "migrate",
            "server.resize",
            "resize_prep",
            MOVE_DEADLINE_S,
        )
        await servers.start_action(
            db,
            self._service,
            call,
            row,
            action_start,
            {"progress": 0},
            flavor=flavor,
            host=target,
            migration_id=migration_id,
        )

    async def _get_unconfirmed_migration(self, db: Connection, row: Row) -> Row:
        """Return the migration awaiting confirmation or revert, or raise Fault 400."""
        migration = await migration_records.get_unconfirmed(db, row["id"])
        if migration is None:
            raise bad_request("Instance has not been resized.")
        return migration

    async def confirm(self, call: ApiRequest) -> None:
        """Confirm the resize and release the claim on the source host."""
        async with self._database.write() as db:
            row = await self._server_for_action(db, call, "confirmResize")
            migration = await self._get_unconfirmed_migration(db, row)
            action_id = await servers.record_action_start(
                db, self._service, call, row["id"], "confirmResize", event="compute_confirm_resize"
            )
            await claims.release(db, self._service, migration["id"])
            await migration_records.set_status(db, self._service, migration["id"], "confirmed")
            vm_state = states.ACTIVE if row["power"] == "running" else states.STOPPED
            columns = {"vm_state": vm_state, "old_flavor": None, "old_host": None}
            await servers.update(db, self._service, row["id"], **columns)
            await servers.record_action_finish(db, self._service, action_id, host=row["host"])
        self._service.wake()

    async def revert(self, call: ApiRequest) -> None:
        """Revert the server to its previous flavor and host."""
        async with self._database.write() as db:
            row = await self._server_for_action(db, call, "revertResize")
            migration = await self._get_unconfirmed_migration(db, row)
            await migration_records.set_status(db, self._service, migration["id"], "reverting")
            action_start = ActionStart(
                "revertResize", "server.revert", "resize_reverting", MOVE_DEADLINE_S
            )
            await servers.start_action(
                db,
                self._service,
                call,
                row,
                action_start,
                host=row["old_host"],
                migration_id=migration["id"],
                power_on=row["power"] == "running",
            )
        self._service.wake()

    async def evacuate(self, call: ApiRequest) -> ApiResponse:
        """Move the server off a host that is down; raise Fault 400 if the host is up."""
        fields = call.body["evacuate"]
        version = call.microversion
        if "onSharedStorage" in fields and version >= (2, 14):
            raise bad_request(
                "Additional properties are not allowed ('onSharedStorage' was unexpected)"
            )
        if "force" in fields and not (2, 29) <= version < (2, 68):
            raise bad_request("Additional properties are not allowed ('force' was unexpected)")
        async with self._database.write() as db:
            row = await self._server_for_action(db, call, "evacuate")
            servers.check_on_host(row)
            await self._evacuate(db, call, row, fields.get("host") or "")
        self._service.wake()
        if version < (2, 14):
            return ApiResponse(
                {
                    "adminPass": fields.get("adminPass")
                    or create_request.generate_password(self._service)
                }
            )
        return ApiResponse(None, 200)

    async def _evacuate(self, db: Connection, call: ApiRequest, row: Row, host: str) -> None:
        source_host = await hosts.get_by_name(db, row["host"])
        if source_host is not None and hosts.is_alive(self._service, source_host):
            raise bad_request(f"Compute service of {row['host']} is still in use.")
        if host and await hosts.get_by_name(db, host) is None:
            raise bad_request(f"Compute host {host[:80]} not found.")
        if host == row["host"]:
            raise bad_request("The target host can't be the same one.")
        request_spec = await select_host.build_request_spec(
            db, row, host=host, excluded=frozenset({row["host"]})
        )
        await claims.release(db, self._service, row["id"])
        selection = await select_host.select_and_claim(db, self._service, row, request_spec)
        if selection.host is None:
            raise bad_request(selection.summary())
        migration_id = self._service.new_id()
        columns = {
            "kind": "evacuation",
            "target": selection.host.name,
            "old_flavor_id": row["flavor_id"],
            "new_flavor_id": row["flavor_id"],
            "status": "accepted",
        }
        await migration_records.add(db, self._service, call, row, migration_id, columns)
        action_start = ActionStart("evacuate", "server.evacuate", "rebuilding", MOVE_DEADLINE_S)
        host_columns = {
            "host": selection.host.name,
            "availability_zone": selection.host.zone,
            "observed_power": "absent",
            "observed": {"disks": [], "interfaces": []},
            "present": False,
        }
        power_on = row["vm_state"] != states.STOPPED and call.microversion < (2, 95)
        await servers.start_action(
            db,
            self._service,
            call,
            row,
            action_start,
            host_columns,
            host=selection.host.name,
            migration_id=migration_id,
            power_on=power_on,
        )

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
            hints = {**row["hints"], "shelved_image": image_id}
            action_start = ActionStart("shelve", "server.shelve", "shelving", MOVE_DEADLINE_S)
            await servers.start_action(
                db, self._service, call, row, action_start, {"hints": hints}, image_id=image_id
            )
        self._service.wake()

    async def offload(self, call: ApiRequest) -> None:
        """Reject the request, because shelving already offloads the server."""
        async with self._database.read() as db:
            await self._server_for_action(db, call, "shelveOffload")
        raise conflict("The server is already offloaded.")

    async def unshelve(self, call: ApiRequest) -> None:
        """Schedule a shelved server onto a host again."""
        fields: dict[str, Any] = call.body["unshelve"] or {}
        version = call.microversion
        if fields and version < (2, 77):
            raise bad_request("Invalid input for field 'unshelve': it is not of type 'null'")
        if call.body["unshelve"] == {} and (2, 77) <= version < (2, 91):
            raise bad_request("'availability_zone' is a required property")
        if "host" in fields:
            if version < (2, 91):
                raise bad_request("Additional properties are not allowed ('host' was unexpected)")
            call.allow(f"{API}os-shelve:unshelve_to_host")
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            servers.check_unlocked(call, row)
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
            columns = {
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
        self._service.wake()

    async def live_migrate(self, call: ApiRequest) -> None:
        """Validate the request and reject it, because live migration is not implemented."""
        async with self._database.read() as db:
            row = await self._server_for_action(db, call, "os-migrateLive")
            host = call.body["os-migrateLive"].get("host")
            if host and await hosts.get_by_name(db, host) is None:
                raise bad_request(f"Compute host {str(host)[:80]} could not be found.")
        servers.check_on_host(row)
        raise not_implemented("Live migration")
