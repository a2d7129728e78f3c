"""Admin APIs for compute services, hosts and availability zones."""

from __future__ import annotations

from typing import Annotated, Any, Literal, TypedDict

import sqlalchemy as sa

from computed.api.base import Resource
from computed.api.paths import with_project_variants
from computed.db import hosts, live_migrations, servers
from computed.fault import not_implemented
from computed.rules import API
from computed.scheduler import filters
from computed.schemas import NonEmptyText
from computed.service import DEFAULT_ZONE
from computed.tables.host import HostLiveness, HostRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import Flag
from core.api.route import Route
from core.api.validation import matches
from core.errors import NotFound
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from core.timestamps import format_naive

BINARY = "nova-compute"
CONTROL_BINARIES = ("nova-scheduler", "nova-conductor")


class UpdateServiceBody(TypedDict, total=False):
    """The attributes of a service update. The handlers check which are required and allowed."""

    host: NonEmptyText
    binary: NonEmptyText
    disabled_reason: Annotated[NonEmptyText, matches(r"\S([\s\S]*\S)?")]
    forced_down: Flag
    status: Literal["enabled", "disabled"]


class UpdateHostBody(TypedDict, total=False):
    """The settings of a legacy host update, which the handler validates."""

    status: Any
    maintenance_mode: Any


class ServiceHost(HostLiveness):
    """The host columns that a service entry displays."""

    service_id: str
    number: int
    disabled_reason: str | None


async def get_host_or_404(db: Connection, name: str) -> HostRow:
    """Return the host with the given name, or raise Fault 404."""
    try:
        return await hosts.get(db, name)
    except NotFound as error:
        raise Fault(404, error.message) from None


class Services(Resource):
    """Handlers for compute services: one per host, plus the scheduler and the conductor."""

    def routes(self) -> list[Route]:
        base_path, item_path, rule = (
            "/os-services",
            "/os-services/{service_id}",
            f"{API}os-services",
        )
        legacy_routes = [
            Route(
                "PUT",
                f"{base_path}/{verb}",
                f"{rule}:update",
                self.legacy_update,
                200,
                UpdateServiceBody,
            )
            for verb in ("enable", "disable", "disable-log-reason", "force-down")
        ]
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:list", self.list),
                Route(
                    "PUT",
                    item_path,
                    f"{rule}:update",
                    self.update,
                    200,
                    UpdateServiceBody,
                    since=(2, 53),
                ),
                Route("DELETE", item_path, f"{rule}:delete", self.delete, 204),
            ]
        ) + with_project_variants(legacy_routes, until=(2, 52))

    def _render(self, call: ApiRequest, row: ServiceHost, binary: str, zone: str) -> JsonObject:
        version = call.microversion
        uses_uuid = version >= (2, 53)
        body: JsonObject = {
            "binary": binary,
            "disabled_reason": row["disabled_reason"],
            "host": row["name"],
            "id": row["service_id"] if uses_uuid else row["number"],
            "state": "up" if hosts.is_alive(self._service, row) else "down",
            "status": "disabled" if row["disabled"] else "enabled",
            "updated_at": format_naive(row["heartbeat_us"]),
            "zone": zone,
        }
        if version >= (2, 11):
            body["forced_down"] = row["forced_down"]
        return body

    def _control_host(self, number: int) -> ServiceHost:
        """Return the host of a control service, which runs in this process and so is always up."""
        return {
            "disabled_reason": None,
            "name": self._service.node,
            "service_id": f"00000000-0000-4000-8000-00000000000{number + 1}",
            "number": 1_000_000 + number,
            "disabled": False,
            "heartbeat_us": self._service.now_us(),
            "forced_down": False,
        }

    async def list(self, call: ApiRequest) -> JsonObject:
        """List services, optionally filtered by host or binary."""
        call.allow()
        async with self._database.read() as db:
            aggregates = await hosts.aggregates(db)
            host_rows = await hosts.list_all(db)
        entries = [
            self._render(call, self._control_host(number), binary, "internal")
            for number, binary in enumerate(CONTROL_BINARIES)
        ]
        entries += [
            self._render(call, row, BINARY, hosts.zone_of(aggregates, row["name"]))
            for row in host_rows
        ]
        for name in ("host", "binary"):
            if name in call.query:
                entries = [entry for entry in entries if entry[name] == call.query.get(name)]
        return {"services": entries}

    async def _update_host(
        self, db: Connection, row: HostRow, columns: Partial[HostRow]
    ) -> HostRow:
        columns["updated_us"] = self._service.now_us()
        await rows.update(db, hosts.TABLE, row["id"], columns)
        return {**row, **columns}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Enable or disable a host's compute service, or force it down."""
        call.allow()
        fields, table = call.body_as(UpdateServiceBody), hosts.TABLE
        unknown = set(fields) - {"status", "disabled_reason", "forced_down"}
        if unknown:
            raise bad_request(
                f"Additional properties are not allowed ('{min(unknown)[:80]}' was unexpected)"
            )
        if not {"status", "forced_down"} & fields.keys():
            raise bad_request(
                "No updates were requested. Fields 'status' or 'forced_down' should be specified."
            )
        if "disabled_reason" in fields and fields.get("status") != "disabled":
            raise bad_request("Specifying 'disabled_reason' when status is 'enabled' is invalid.")
        async with self._database.write() as db:
            condition = table.c.service_id == call.variables["service_id"]
            row = await rows.fetch_one(db, sa.select(table).where(condition))
            if row is None:
                raise Fault(404, f"Service {call.variables['service_id'][:80]} could not be found.")
            columns: Partial[HostRow] = {}
            if "status" in fields:
                columns["disabled"] = fields["status"] == "disabled"
                columns["disabled_reason"] = fields.get("disabled_reason")
            if "forced_down" in fields:
                columns["forced_down"] = fields["forced_down"]
            row = await self._update_host(db, row, columns)
            zone = hosts.zone_of(await hosts.aggregates(db), row["name"])
        return {"service": self._render(call, row, BINARY, zone)}

    async def legacy_update(self, call: ApiRequest) -> JsonObject:
        """Update a service identified by host and binary name (up to 2.52)."""
        call.allow()
        fields = call.body_as(UpdateServiceBody)
        verb = call.request.path.rpartition("/")[2]
        for name in ("host", "binary"):
            if name not in fields:
                raise bad_request(f"'{name}' is a required property")
        columns: Partial[HostRow] = {"disabled": verb != "enable", "disabled_reason": None}
        if verb == "disable-log-reason":
            if "disabled_reason" not in fields:
                raise bad_request("'disabled_reason' is a required property")
            columns["disabled_reason"] = fields["disabled_reason"]
        if verb == "force-down":
            if call.microversion < (2, 11) or "forced_down" not in fields:
                raise Fault(404, "The resource could not be found.")
            columns = {"forced_down": fields["forced_down"]}
        async with self._database.write() as db:
            if fields["binary"] != BINARY:
                raise Fault(
                    404,
                    f"Host '{fields['host']}' with service '{fields['binary']}' could not be "
                    "found.",
                )
            row = await self._update_host(db, await get_host_or_404(db, fields["host"]), columns)
        body: JsonObject = {"host": row["name"], "binary": BINARY}
        if verb == "force-down":
            return {"service": {**body, "forced_down": row["forced_down"]}}
        body["status"] = "disabled" if row["disabled"] else "enabled"
        if verb == "disable-log-reason":
            body["disabled_reason"] = row["disabled_reason"]
        return {"service": body}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a retired host, which must have no servers."""
        call.allow()
        service_id, table = call.variables["service_id"], hosts.TABLE
        async with self._database.write() as db:
            for row in await hosts.list_all(db):
                if service_id in {row["service_id"], str(row["number"])}:
                    break
            else:
                raise Fault(404, f"Service {service_id[:80]} could not be found.")
            if await servers.list_on_host(db, row["name"]):
                raise Fault(409, "Unable to delete compute service that is hosting instances.")
            migrating_from = (
                servers.TABLE.c.old_host == row["name"],
                servers.TABLE.c.deleted_us == 0,
            )
            is_migrating = await live_migrations.list_on_host(db, row["name"])
            if is_migrating or await rows.count(db, servers.TABLE, *migrating_from):
                raise Fault(
                    409, "Unable to delete compute service that has in-progress migrations."
                )
            await rows.delete(db, table, table.c.id == row["id"])
            await hosts.delete_provider(db, row)


class LegacyHosts(Resource):
    """Handlers for the legacy `/os-hosts` API, available up to microversion 2.42."""

    def routes(self) -> list[Route]:
        base_path, item_path, rule = "/os-hosts", "/os-hosts/{host_name}", f"{API}os-hosts"
        power = [
            Route("GET", f"{item_path}/{verb}", f"{rule}:{verb}", self.power)
            for verb in ("startup", "shutdown", "reboot")
        ]
        power[0] = power[0]._replace(rule=f"{rule}:start")
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:list", self.list),
                Route("GET", item_path, f"{rule}:show", self.show),
                Route("PUT", item_path, f"{rule}:update", self.update, 200, UpdateHostBody),
                *power,
            ],
            until=(2, 42),
        )

    async def list(self, call: ApiRequest) -> JsonObject:
        """List hosts with their service and availability zone."""
        call.allow()
        zone = call.query.get("zone")
        async with self._database.read() as db:
            aggregates = await hosts.aggregates(db)
            entries = [
                (row["name"], "compute", hosts.zone_of(aggregates, row["name"]))
                for row in await hosts.list_all(db)
            ]
        entries += [(self._service.node, name[5:], "internal") for name in CONTROL_BINARIES]
        rendered = [
            {"host_name": name, "service": kind, "zone": in_zone}
            for name, kind, in_zone in entries
            if not zone or zone == in_zone
        ]
        return {"hosts": rendered}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a host's total and used resources."""
        call.allow()
        async with self._database.read() as db:
            row = await get_host_or_404(db, call.variables["host_name"])
            usage = await hosts.usage(db, row["id"])
        entries = []
        for project in ("(total)", "(used_now)", "(used_max)"):
            sizes = {
                name: inventory["total"] if project == "(total)" else inventory["used"]
                for name, inventory in usage.items()
            }
            entries.append(
                {
                    "resource": {
                        "host": row["name"],
                        "project": project,
                        "cpu": sizes.get(filters.VCPU, 0),
                        "memory_mb": sizes.get(filters.MEMORY_MB, 0),
                        "disk_gb": sizes.get(filters.DISK_GB, 0),
                    }
                }
            )
        return {"host": entries}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Enable or disable a host."""
        call.allow()
        fields = call.body_as(UpdateHostBody)
        if not fields or set(fields) - {"status", "maintenance_mode"}:
            raise bad_request("Invalid update setting")
        status = str(fields.get("status", "enable")).lower()
        if status not in {"enable", "disable"} or fields.get("maintenance_mode") not in (
            None,
            "enable",
            "disable",
        ):
            raise bad_request("Invalid status")
        async with self._database.write() as db:
            row = await get_host_or_404(db, call.variables["host_name"])
            if "maintenance_mode" in fields:
                raise not_implemented("Host maintenance mode")
            disabled = status == "disable"
            await rows.update(db, hosts.TABLE, row["id"], {"disabled": disabled})
        return {"host": row["name"], "status": "disabled" if disabled else "enabled"}

    async def power(self, call: ApiRequest) -> None:
        """Reject the request, because host power control is not implemented."""
        call.allow()
        async with self._database.read() as db:
            await get_host_or_404(db, call.variables["host_name"])
        raise not_implemented("Host power control")


class Zones(Resource):
    """Handlers for availability zones."""

    def routes(self) -> list[Route]:
        base_path, rule = "/os-availability-zone", f"{API}os-availability-zone"
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:list", self.list),
                Route("GET", f"{base_path}/detail", f"{rule}:detail", self.detail),
            ]
        )

    def _is_available(self, host_rows: list[HostRow]) -> bool:
        return any(not row["disabled"] for row in host_rows)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List availability zones and whether each is available."""
        call.allow(of={"project_id": call.identity.project_id})
        async with self._database.read() as db:
            hosts_by_zone = await hosts.zones(db)
        rendered = [
            {
                "zoneName": name,
                "zoneState": {"available": self._is_available(host_rows)},
                "hosts": None,
            }
            for name, host_rows in (hosts_by_zone or {DEFAULT_ZONE: []}).items()
        ]
        return {"availabilityZoneInfo": rendered}

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List availability zones with their hosts."""
        call.allow()
        async with self._database.read() as db:
            hosts_by_zone = await hosts.zones(db)
        rendered: list[JsonObject] = [
            {
                "zoneName": "internal",
                "zoneState": {"available": True},
                "hosts": {
                    self._service.node: {
                        name: self._render_service(self._service.now_us(), active=True, up=True)
                        for name in CONTROL_BINARIES
                    }
                },
            }
        ]
        for name, host_rows in hosts_by_zone.items():
            services_by_host = {
                row["name"]: {
                    BINARY: self._render_service(
                        row["heartbeat_us"],
                        active=not row["disabled"],
                        up=hosts.is_alive(self._service, row),
                    )
                }
                for row in host_rows
            }
            state = {"available": self._is_available(host_rows)}
            rendered.append({"zoneName": name, "zoneState": state, "hosts": services_by_host})
        return {"availabilityZoneInfo": rendered}

    def _render_service(self, heartbeat_us: int, *, active: bool, up: bool) -> JsonObject:
        return {"active": active, "available": up, "updated_at": format_naive(heartbeat_us)}
