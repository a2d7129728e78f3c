"""The `/host/{host}` API, through which agents fetch desired state and report.

Only the cloud's own services may call it.
"""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from typing import NamedTuple

import msgspec

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import forbidden
from core.api.route import Route
from core.json_types import JsonObject
from networkd.contract import HostReport, HostState
from networkd.fault import bad_request, malformed, resource_not_found
from networkd.hostsync import hosts, sent_state
from networkd.service import Service

NAME = re.compile(r"[A-Za-z0-9._-]{1,200}")
WAIT_S_MAX = 60.0
RECHECK_S = 2.0
# Rebuild the state this often even without changes, to catch writes that bypassed the services.
REBUILD_EVERY_S = 300.0
CONCURRENT_REBUILDS = 2


class CachedSnapshot(NamedTuple):
    """The parts of a `networkd.hostsync.hosts.HostSnapshot` needed to detect changes."""

    version: str
    resource_ids: frozenset[str]
    number: int
    until_s: float


class Hosts:
    """Request handlers for host agents."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._snapshots: dict[str, CachedSnapshot] = {}
        self._rebuild_slots = asyncio.Semaphore(CONCURRENT_REBUILDS)
        self._report_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)  # By host.

    def routes(self) -> list[Route]:
        """Return the routes for fetching state and for reporting."""
        return [
            Route("GET", "/host/{host}", "get_host_state", self.state),
            Route(
                "POST", "/host/{host}", "report_host", self.report, 204, JsonObject, audit="none"
            ),
        ]

    def _name(self, call: ApiRequest) -> str:
        call.allow()
        name = call.variables["host"]
        if not NAME.fullmatch(name):
            raise bad_request("Invalid host name.")
        if not call.identity.may_act_for(name):
            raise forbidden("A host can only act on its own behalf.")
        return name

    async def state(self, call: ApiRequest) -> ApiResponse:
        """Long-poll for the desired state of a host that has already reported.

        The full state is returned as soon as its version differs from the `seen` query
        parameter. If it is unchanged after `wait_s` seconds, the response contains only that
        version. The state is rebuilt only after one of its inputs changes.
        """
        name, known_version = self._name(call), call.query.get("seen")
        try:
            remaining_s = min(max(float(call.query.get("wait_s") or 0), 0.0), WAIT_S_MAX)
        except ValueError:
            raise bad_request("wait_s must be a number of seconds.") from None
        changes, loop = self._service.changes, asyncio.get_running_loop()
        # If several processes may share the database, each must poll to notice the others' changes.
        is_single_process = self._service.database.sqlite
        while True:
            mark, started = changes.notifier.mark, loop.time()
            if not await self._is_current(name, known_version):
                desired = await self._build_state(name)
                if desired.version != known_version:
                    return ApiResponse(msgspec.json.encode(desired))
            if remaining_s <= 0:
                return ApiResponse(msgspec.json.encode(HostState(known_version or "", name)))
            await changes.notifier.wait(
                remaining_s if is_single_process else min(remaining_s, RECHECK_S), mark
            )
            remaining_s -= loop.time() - started

    async def _is_current(self, name: str, version: str | None) -> bool:
        """Return True if `version` is a host's cached desired state and its inputs are unchanged.

        The result is False once the cache entry has expired.
        """
        cached = self._snapshots.get(name)
        if (
            cached is None
            or cached.version != version
            or asyncio.get_running_loop().time() > cached.until_s
        ):
            return False
        return not await self._service.changes.has_changed(cached.number, cached.resource_ids)

    async def _build_state(self, name: str) -> HostState:
        """Build a host's desired state.

        Concurrency is limited, because each build is slow and one change may affect all hosts.
        """
        async with self._rebuild_slots, self._service.database.read() as db:
            if not await hosts.has_reported(db, name):
                raise resource_not_found("Host", name)
            snapshot = await hosts.build_snapshot(db, self._service, name)
        # Do this before writing the rows. Otherwise a report on the previous version could treat
        # resources that the host is about to receive as deleted.
        self._service.sent_versions.record(snapshot.state, snapshot.number)
        if not snapshot.state.local_ids <= snapshot.known_ids:
            async with self._service.database.write() as db:
                await sent_state.record_sent(db, name, snapshot.state.local_ids)
        until_s = asyncio.get_running_loop().time() + REBUILD_EVERY_S
        self._snapshots[name] = CachedSnapshot(
            snapshot.state.version, snapshot.resource_ids, snapshot.number, until_s
        )
        return snapshot.state

    async def report(self, call: ApiRequest) -> None:
        """Record a host's status report."""
        name = self._name(call)
        try:
            host_report = msgspec.convert(call.body, HostReport)
        except msgspec.ValidationError as error:
            raise malformed(f"Invalid host report: {error}") from None
        service = self._service
        async with self._report_locks[name]:  # Process each host's reports in order.
            async with service.database.read() as db:
                if not await hosts.must_store_report(db, service, name, host_report):
                    return
            async with service.database.write() as db:
                if await hosts.record(db, service, name, host_report):
                    await service.changes.add(db)
