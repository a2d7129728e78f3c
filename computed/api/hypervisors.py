"""Admin API for hypervisors."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Literal

from computed.api import listing
from computed.api.base import Resource
from computed.api.paths import with_project_variants
from computed.db import hosts, servers
from computed.rules import API
from computed.scheduler import filters
from computed.tables.host import HostRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import parse_boolean
from core.api.route import Route
from core.json_types import JsonObject
from core.sql.database import Connection
from core.sql.paging import Page, slice_page

TOTALS = (
    "current_workload",
    "disk_available_least",
    "free_disk_gb",
    "free_ram_mb",
    "local_gb",
    "local_gb_used",
    "memory_mb",
    "memory_mb_used",
    "running_vms",
    "vcpus",
    "vcpus_used",
)


class Hypervisors(Resource):
    """Handlers for the hypervisors of compute hosts."""

    def routes(self) -> list[Route]:
        base_path, rule = "/os-hypervisors", f"{API}os-hypervisors"
        item_path = f"{base_path}/{{hypervisor_id}}"
        return [
            *with_project_variants(
                [
                    Route("GET", base_path, f"{rule}:list", self.list),
                    Route("GET", f"{base_path}/detail", f"{rule}:list-detail", self.detail),
                    Route("GET", item_path, f"{rule}:show", self.show),
                ]
            ),
            *with_project_variants(
                [
                    Route("GET", f"{base_path}/statistics", f"{rule}:statistics", self.statistics),
                    Route("GET", f"{item_path}/uptime", f"{rule}:uptime", self.uptime),
                ],
                until=(2, 87),
            ),
            *with_project_variants(
                [
                    Route("GET", f"{item_path}/search", f"{rule}:search", self.search),
                    Route("GET", f"{item_path}/servers", f"{rule}:servers", self.servers),
                ],
                until=(2, 52),
            ),
        ]

    def _render_summary(self, call: ApiRequest, row: HostRow) -> JsonObject:
        return {
            "id": row["id"] if call.microversion >= (2, 53) else row["number"],
            "hypervisor_hostname": row["name"],
            "state": "up" if hosts.is_alive(self._service, row) else "down",
            "status": "disabled" if row["disabled"] else "enabled",
        }

    async def _render_detail(self, db: Connection, call: ApiRequest, row: HostRow) -> JsonObject:
        version, capacity = call.microversion, row["capacity"]
        body: JsonObject = {
            **self._render_summary(call, row),
            "host_ip": capacity.get("host_ip") or "127.0.0.1",
            "hypervisor_type": capacity["hypervisor_type"],
            "hypervisor_version": capacity["hypervisor_version"],
            "service": {
                "id": row["service_id"] if version >= (2, 53) else row["number"],
                "host": row["name"],
                "disabled_reason": row["disabled_reason"],
            },
        }
        if version >= (2, 88):
            body["uptime"] = None
            return body
        return body | await self._capacity_fields(db, call, row)

    async def _capacity_fields(self, db: Connection, call: ApiRequest, row: HostRow) -> JsonObject:
        """Return the capacity and usage fields, which exist up to microversion 2.87."""
        usage = await hosts.usage(db, row["id"])
        count = len(await servers.list_on_host(db, row["name"]))

        def amount(name: str, field: Literal["total", "used", "reserved"]) -> int:
            return usage[name][field] if name in usage else 0

        memory, disk = filters.MEMORY_MB, filters.DISK_GB
        info = row["capacity"].get("cpu_info") or {}
        return {
            "cpu_info": info if call.microversion >= (2, 28) else json.dumps(info),
            "current_workload": 0,
            "disk_available_least": amount(disk, "total") - amount(disk, "used"),
            "free_disk_gb": amount(disk, "total") - amount(disk, "used"),
            "free_ram_mb": amount(memory, "total")
            - amount(memory, "used")
            - amount(memory, "reserved"),
            "local_gb": amount(disk, "total"),
            "local_gb_used": amount(disk, "used"),
            "memory_mb": amount(memory, "total"),
            "memory_mb_used": amount(memory, "used") + amount(memory, "reserved"),
            "running_vms": count,
            "vcpus": amount(filters.VCPU, "total"),
            "vcpus_used": amount(filters.VCPU, "used"),
        }

    async def _page(self, db: Connection, call: ApiRequest) -> Page[HostRow]:
        host_rows = await hosts.list_all(db)
        pattern = call.query.get("hypervisor_hostname_pattern")
        if pattern is not None and call.microversion >= (2, 53):
            host_rows = [row for row in host_rows if pattern in row["name"]]
            if not host_rows:
                raise Fault(404, f"No hypervisor matching '{pattern[:80]}' could be found.")
        request = listing.page_request(call, since=(2, 33))
        return slice_page(
            host_rows,
            request,
            lambda row: row["id"] if call.microversion >= (2, 53) else str(row["number"]),
        )

    async def list(self, call: ApiRequest) -> JsonObject:
        """List hypervisors without details."""
        call.allow()
        async with self._database.read() as db:
            page = await self._page(db, call)
            rendered = [
                await self._with_servers(db, call, self._render_summary(call, row))
                for row in page.rows
            ]
        return {"hypervisors": rendered} | self._next_link(call, page)

    def _next_link(self, call: ApiRequest, page: Page[HostRow]) -> JsonObject:
        key = "id" if call.microversion >= (2, 53) else "number"
        return listing.next_link(call, "hypervisors_links", page, key)

    async def _with_servers(self, db: Connection, call: ApiRequest, body: JsonObject) -> JsonObject:
        """Add the hypervisor's servers to `body` if `with_servers` is set (2.53)."""
        if call.microversion < (2, 53) or not parse_boolean(call.query.get("with_servers") or ""):
            return body
        server_rows = await servers.list_on_host(db, body["hypervisor_hostname"])
        if server_rows or call.microversion >= (2, 75):
            body["servers"] = [
                {"uuid": server["id"], "name": f"instance-{server['number']:08x}"}
                for server in server_rows
            ]
        return body

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List hypervisors with all fields."""
        call.allow()
        async with self._database.read() as db:
            page = await self._page(db, call)
            rendered = [
                await self._with_servers(db, call, await self._render_detail(db, call, row))
                for row in page.rows
            ]
        return {"hypervisors": rendered} | self._next_link(call, page)

    async def _row(self, db: Connection, call: ApiRequest) -> HostRow:
        hypervisor_id = call.variables["hypervisor_id"]
        key: Literal["id", "number"] = "id" if call.microversion >= (2, 53) else "number"
        if key == "id" and len(hypervisor_id.replace("-", "")) != 32:
            raise bad_request(f"Invalid uuid {hypervisor_id[:80]}")
        for row in await hosts.list_all(db):
            if str(row[key]) == hypervisor_id:
                return row
        raise Fault(404, f"Hypervisor with ID '{hypervisor_id[:80]}' could not be found.")

    async def show(self, call: ApiRequest) -> JsonObject:
        call.allow()
        async with self._database.read() as db:
            body = await self._render_detail(db, call, await self._row(db, call))
            return {"hypervisor": await self._with_servers(db, call, body)}

    async def uptime(self, call: ApiRequest) -> JsonObject:
        """Return an empty uptime, because hosts do not report it."""
        call.allow()
        async with self._database.read() as db:
            row = await self._row(db, call)
        if not hosts.is_alive(self._service, row):
            raise bad_request("The host is down.")
        return {"hypervisor": {**self._render_summary(call, row), "uptime": ""}}

    async def statistics(self, call: ApiRequest) -> JsonObject:
        """Return capacity and usage totals over all hypervisors."""
        call.allow()
        async with self._database.read() as db:
            host_sizes = [
                await self._capacity_fields(db, call, row) for row in await hosts.list_all(db)
            ]
        totals = {name: sum(sizes[name] for sizes in host_sizes) for name in TOTALS}
        return {"hypervisor_statistics": {**totals, "count": len(host_sizes)}}

    async def _matching(self, db: Connection, call: ApiRequest) -> Sequence[HostRow]:
        substring = call.variables["hypervisor_id"]
        host_rows = [row for row in await hosts.list_all(db) if substring in row["name"]]
        if not host_rows:
            raise Fault(404, f"No hypervisor matching '{substring[:80]}' could be found.")
        return host_rows

    async def search(self, call: ApiRequest) -> JsonObject:
        """List the hypervisors whose names contain a substring."""
        call.allow()
        async with self._database.read() as db:
            host_rows = await self._matching(db, call)
        return {"hypervisors": [self._render_summary(call, row) for row in host_rows]}

    async def servers(self, call: ApiRequest) -> JsonObject:
        """List the hypervisors whose names contain a substring, with their servers."""
        call.allow()
        rendered = []
        async with self._database.read() as db:
            for row in await self._matching(db, call):
                body = self._render_summary(call, row)
                server_rows = await servers.list_on_host(db, row["name"])
                if server_rows:
                    body["servers"] = [
                        {"uuid": server["id"], "name": f"instance-{server['number']:08x}"}
                        for server in server_rows
                    ]
                rendered.append(body)
        return {"hypervisors": rendered}
