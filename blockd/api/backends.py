"""Admin endpoints for services, hosts, pools, capabilities, clusters and zones.

The only backend is the object store, which has one pool in one availability zone.
"""

from __future__ import annotations

from typing import TypedDict

import sqlalchemy as sa

from blockd.api.handlers import Handlers
from blockd.api.listing import query_flag
from blockd.db import snapshots, volume_types, volumes
from blockd.fault import resource_not_found
from blockd.service import BACKEND, ZONE, Service
from blockd.tables import service as service_tables
from blockd.tables.service import ServiceRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import ShortText
from core.api.route import OWN, Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.table import Partial
from core.timestamps import format_naive

TABLE = service_tables.service
RULE = "volume_extension:services"
# The object store tracks capacity, so the pool reports its capacity as "unknown", as Cinder pools
# can.
VERSION = "1.0"


class ServiceBody(TypedDict, total=False):
    """A request that changes the state of a service."""

    host: ShortText | None
    cluster: ShortText | None
    binary: ShortText | None
    service: ShortText | None
    disabled_reason: ShortText | None


def binaries(service: Service) -> list[tuple[str, str]]:
    """Return the (binary, host) pairs of the Cinder services that clients expect.

    All of them run in one process.
    """
    return [
        ("cinder-backup", service.node),
        ("cinder-scheduler", service.node),
        ("cinder-volume", service.host),
    ]


class Services(Handlers):
    """Handlers for `/os-services`."""

    def routes(self) -> list[Route]:
        base_path = "/os-services"
        update = f"{RULE}:update"
        return [
            Route("GET", base_path, f"{RULE}:index", self.list),
            *(
                Route("PUT", f"{base_path}/{verb}", rule, handler, status, ServiceBody)
                for verb, rule, handler, status in (
                    ("enable", update, self.enable, 200),
                    ("disable", update, self.disable, 200),
                    ("disable-log-reason", update, self.disable_with_reason, 200),
                    ("freeze", "volume:freeze_host", self.freeze, 200),
                    ("thaw", "volume:thaw_host", self.thaw, 200),
                    ("failover_host", "volume:failover_host", self.failover, 202),
                    ("failover", "volume:failover_host", self.failover, 202),
                )
            ),
            Route("PUT", f"{base_path}/get-log", update, self.log_levels, 200, JsonObject),
            Route("PUT", f"{base_path}/set-log", update, self.set_log, 202, JsonObject),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the services, optionally filtered by `host` and `binary`."""
        call.allow()
        host_filter, binary_filter = call.query.get("host"), call.query.get("binary")
        service_bodies = []
        async with self._database.read() as db:
            for binary, host in binaries(self._service):
                host_names = {None, host, host.partition("@")[0]}
                if binary_filter not in {None, binary} or host_filter not in host_names:
                    continue
                service_row = await rows.first_by(db, TABLE, host=host, binary=binary)
                service_bodies.append(self._format_service(call, binary, host, service_row))
        return {"services": service_bodies}

    def _format_service(
        self, call: ApiRequest, binary: str, host: str, row: ServiceRow | None
    ) -> JsonObject:
        body: JsonObject = {
            "binary": binary,
            "host": host,
            "zone": ZONE,
            "status": "disabled" if row and row["disabled"] else "enabled",
            "state": "up",
            "updated_at": format_naive(self._service.now_us()),
            "disabled_reason": row["reason"] if row else None,
        }
        if binary == "cinder-volume":
            body["replication_status"] = "disabled"
            body["active_backend_id"] = None
            body["frozen"] = bool(row and row["frozen"])
        if call.microversion >= (3, 7):
            body["cluster"] = None
        if call.microversion >= (3, 49) and binary == "cinder-volume":
            body["backend_state"] = "up"
        return body

    def _parse_host_and_binary(self, call: ApiRequest) -> tuple[str, str]:
        """Return the host and binary from the request body.

        Raises:
            Fault: 400 if either is missing, 404 if the service does not exist.
        """
        body = call.body_as(ServiceBody)
        binary, host = body.get("binary") or body.get("service"), body.get("host")
        if not host:
            raise bad_request("Missing required element 'host' in request body.")
        if not binary:
            raise bad_request("Missing required element 'binary' in request body.")
        if (binary, host) not in binaries(self._service):
            raise resource_not_found("Service", f"{binary[:80]} on host {host[:80]}")
        return host, binary

    async def _update_service(self, host: str, binary: str, changes: Partial[ServiceRow]) -> None:
        async with self._database.write() as db:
            row: ServiceRow = await rows.first_by(db, TABLE, host=host, binary=binary) or {
                "host": host,
                "binary": binary,
                "disabled": False,
                "frozen": False,
                "reason": None,
                "updated_us": 0,
            }
            row = {**row, **changes, "updated_us": self._service.now_us()}
            await rows.delete(db, TABLE, TABLE.c.host == host, TABLE.c.binary == binary)
            await rows.insert(db, TABLE, row)

    async def _set_disabled(
        self, call: ApiRequest, *, disabled: bool, reason: str | None
    ) -> JsonObject:
        call.allow()
        host, binary = self._parse_host_and_binary(call)
        await self._update_service(host, binary, {"disabled": disabled, "reason": reason})
        body: JsonObject = {
            "host": host,
            "binary": binary,
            "service": binary,
            "disabled": disabled,
            "status": "disabled" if disabled else "enabled",
        }
        if not disabled or reason is not None:
            body["disabled_reason"] = reason
        return body

    async def enable(self, call: ApiRequest) -> JsonObject:
        """Enable a service."""
        return await self._set_disabled(call, disabled=False, reason=None)

    async def disable(self, call: ApiRequest) -> JsonObject:
        """Disable a service."""
        return await self._set_disabled(call, disabled=True, reason=None)

    async def disable_with_reason(self, call: ApiRequest) -> JsonObject:
        """Disable a service and record the reason."""
        reason = (call.body_as(ServiceBody).get("disabled_reason") or "").strip()
        if not reason:
            raise bad_request("Missing required element 'disabled_reason' in request body.")
        return await self._set_disabled(call, disabled=True, reason=reason)

    async def _freeze(self, call: ApiRequest, *, frozen: bool) -> None:
        call.allow()
        host = call.body_as(ServiceBody).get("host") or ""
        if host != self._service.host:
            raise bad_request(f"Host {host[:80]} could not be found.")
        reason = "frozen" if frozen else None
        await self._update_service(
            host, "cinder-volume", {"frozen": frozen, "disabled": frozen, "reason": reason}
        )

    async def freeze(self, call: ApiRequest) -> None:
        """Freeze the host, so that it accepts no new volumes."""
        await self._freeze(call, frozen=True)

    async def thaw(self, call: ApiRequest) -> None:
        """Thaw the host, so that it accepts new volumes again."""
        await self._freeze(call, frozen=False)

    async def failover(self, call: ApiRequest) -> None:
        """Reject a failover with 501, because every replica is already active."""
        call.allow()
        raise Fault(501, "Volumes are replicated by the object store; there is no failover.")

    async def log_levels(self, call: ApiRequest) -> JsonObject:
        """Return an empty list, because log levels cannot be changed at runtime."""
        call.allow()
        return {"log_levels": []}

    async def set_log(self, call: ApiRequest) -> None:
        """Reject the request with 501, because log levels cannot be changed at runtime."""
        call.allow()
        raise Fault(501, "Log levels cannot be changed at runtime.")


class Hosts(Handlers):
    """Handlers for `/os-hosts`, which report the usage of the host by project."""

    def routes(self) -> list[Route]:
        rule = "volume_extension:hosts"
        return [
            Route("GET", "/os-hosts", rule, self.list),
            Route("GET", "/os-hosts/{host_name}", rule, self.show),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the hosts."""
        call.allow()
        now = format_naive(self._service.now_us())
        return {
            "hosts": [
                {
                    "host_name": host,
                    "service": binary,
                    "service-status": "available",
                    "service-state": "enabled",
                    "zone": ZONE,
                    "last-update": now,
                }
                for binary, host in binaries(self._service)
            ]
        }

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return the volume and snapshot usage of a host, in total and per project."""
        call.allow()
        host = call.variables["host_name"]
        if host not in {name for _, name in binaries(self._service)}:
            raise resource_not_found("Host", host[:80])
        totals: dict[str, list[int]] = {}
        async with self._database.read() as db:
            for index, table in ((0, volumes.TABLE), (2, snapshots.TABLE)):
                columns = (table.c.project_id, sa.func.count(), sa.func.sum(table.c.size))
                statement = sa.select(*columns).group_by(table.c.project_id)
                for project_id, count, size in (await db.execute(statement)).all():
                    usage = totals.setdefault(project_id, [0, 0, 0, 0])
                    usage[index], usage[index + 1] = int(count), int(size or 0)
        total_usage = [sum(usage) for usage in zip(*totals.values(), strict=True)] or [0] * 4
        entries = [("(total)", total_usage), *sorted(totals.items())]
        return {
            "host": [{"resource": format_host_usage(host, name, usage)} for name, usage in entries]
        }


def format_host_usage(host: str, project: str, usage: list[int]) -> dict[str, str]:
    """Format one entry of a host's usage report.

    `usage` holds the volume count, volume GiB, snapshot count and snapshot GiB.
    """
    names = ("volume_count", "total_volume_gb", "snapshot_count", "total_snapshot_gb")
    return {
        "host": host,
        "project": project,
        **{name: str(value) for name, value in zip(names, usage, strict=True)},
    }


class Pools(Handlers):
    """Handlers for pools, capabilities, zones, clusters and worker cleanup.

    The paths are `/scheduler-stats/get_pools`, `/capabilities/{host}`, `/os-availability-zone`,
    `/clusters` and `/workers/cleanup`.
    """

    def routes(self) -> list[Route]:
        pools = "scheduler_extension:scheduler_stats:get_pools"
        capabilities = "volume_extension:capabilities"
        cleanup = "workers:cleanup"
        return [
            Route("GET", "/scheduler-stats/get_pools", pools, self.pools),
            Route("GET", "/capabilities/{host_name}", capabilities, self.capabilities),
            Route("GET", "/os-availability-zone", OWN, self.zones),
            Route("GET", "/clusters", "clusters:get_all", self.clusters, since=(3, 7)),
            Route("GET", "/clusters/detail", "clusters:get_all", self.clusters, since=(3, 7)),
            Route("GET", "/clusters/{name}", "clusters:get", self.cluster, since=(3, 7)),
            Route(
                "POST", "/workers/cleanup", cleanup, self.cleanup, 202, JsonObject, since=(3, 24)
            ),
        ]

    async def pools(self, call: ApiRequest) -> JsonObject:
        """List the single storage pool."""
        call.allow()
        name = call.query.get("name") if call.microversion >= (3, 28) else None
        if name not in {None, self._service.pool}:
            return {"pools": []}
        body: JsonObject = {"name": self._service.pool}
        if query_flag(call, "detail"):
            body["capabilities"] = {
                **volume_types.CAPABILITIES,
                "driver_version": VERSION,
                "total_capacity_gb": "unknown",
                "free_capacity_gb": "unknown",
                "reserved_percentage": 0,
                "QoS_support": True,
                "multiattach": True,
                "thin_provisioning_support": True,
                "thick_provisioning_support": False,
                "timestamp": format_naive(self._service.now_us()),
            }
        return {"pools": [body]}

    async def capabilities(self, call: ApiRequest) -> JsonObject:
        """Return the backend capabilities, including the supported extra specs."""
        call.allow()
        host = call.variables["host_name"]
        if host not in {self._service.host, self._service.pool}:
            raise resource_not_found("Service", f"cinder-volume on host {host[:80]}")
        return {
            "namespace": f"OS::Storage::Capabilities::{self._service.host}",
            "vendor_name": volume_types.VENDOR,
            "volume_backend_name": BACKEND,
            "pool_name": BACKEND,
            "driver_version": VERSION,
            "storage_protocol": volume_types.PROTOCOL,
            "display_name": "Volumes on the ring",
            "description": "Log-structured volumes in the object store",
            "visibility": "public",
            "replication_targets": [],
            "properties": {
                name: {"title": title, "description": description, "type": kind}
                for name, title, description, kind in PROPERTIES
            },
        }

    async def zones(self, call: ApiRequest) -> JsonObject:
        """List the single availability zone."""
        del call
        return {"availabilityZoneInfo": [{"zoneName": ZONE, "zoneState": {"available": True}}]}

    async def clusters(self, call: ApiRequest) -> JsonObject:
        """Return an empty list, because the service has no failover clusters."""
        call.allow()
        return {"clusters": []}

    async def cluster(self, call: ApiRequest) -> None:
        """Reject the request with 404, because the service has no clusters."""
        call.allow()
        raise resource_not_found("Cluster", call.variables["name"][:80])

    async def cleanup(self, call: ApiRequest) -> JsonObject:
        """Do nothing, because the jobs of a dead process are taken over automatically."""
        call.allow()
        return {"cleaning": [], "unavailable": []}


PROPERTIES = (
    ("multiattach", "Multi-attach", "Several attachments may write at once: '<is> True'", "string"),
    (
        "ringstack:policy",
        "Storage policy",
        "The object store policy used to store the data",
        "string",
    ),
    (
        "ringstack:retention_s",
        "Time travel",
        "How many seconds of volume history are retained",
        "integer",
    ),
    ("encryption", "Encryption", "Encryption types are enforced by the backend", "boolean"),
)
