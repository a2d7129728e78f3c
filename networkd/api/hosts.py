"""`/host/{host}`: what a host's agent asks for and reports. For services of the cloud alone."""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from typing import Any, NamedTuple

import msgspec

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import forbidden
from core.api.route import Route
from networkd.contract import HostReport, HostState
from networkd.fault import absent, bad, malformed
from networkd.hostsync import hosts, sent_state
from networkd.service import Service

NAME = re.compile(r"[A-Za-z0-9._-]{1,200}")
WAIT_S_MAX = 60.0
AGAIN_S = 2.0
LOOK_EVERY_S = 300.0  # also when nothing has changed, for what was written past the services
LOOKS_AT_ONCE = 2


class Seen(NamedTuple):
    """What a host should have, as far as it needs to be remembered (`networkd.hostsync.hosts.HostSnapshot`)."""

    version: str
    things: frozenset[str]
    number: int
    until_s: float


class Hosts:
    """The two operations of an agent."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._seen: dict[str, Seen] = {}
        self._looking = asyncio.Semaphore(LOOKS_AT_ONCE)
        self._hearing = defaultdict[str, asyncio.Lock](asyncio.Lock)  # by host

    def routes(self) -> list[Route]:
        """What is served."""
        return [
            Route("GET", "/host/{host}", "get_host_state", self.state),
            Route("POST", "/host/{host}", "report_host", self.report, 204, _any),
        ]

    def _name(self, call: ApiRequest) -> str:
        call.allow()
        name = call.variables["host"]
        if not NAME.fullmatch(name):
            raise bad("That is not the name of a host.")
        if not call.identity.speaks_for(name):
            raise forbidden("A host speaks for itself alone.")
        return name

    async def state(self, call: ApiRequest) -> ApiResponse:
        """The whole state, of a host that has reported: at once when it differs from the version `seen`.

        When it still does not after `wait_s` seconds, the answer is that version alone. The state is composed anew only after a change of
        something that it is made of.
        """
        name, seen = self._name(call), call.query.get("seen")
        try:
            left_s = min(max(float(call.query.get("wait_s") or 0), 0.0), WAIT_S_MAX)
        except ValueError:
            raise bad("wait_s is a number of seconds.") from None
        changes, loop = self._service.changes, asyncio.get_running_loop()
        # where several processes may share the database, one of them hears of another's changes by looking again
        alone = self._service.database.sqlite
        while True:
            mark, began = changes.feed.mark, loop.time()
            if not await self._is_known(name, seen):
                found = await self._look(name)
                if found.version != seen:
                    return ApiResponse(msgspec.json.encode(found))
            if left_s <= 0:
                return ApiResponse(msgspec.json.encode(HostState(seen or "", name)))
            await changes.feed.wait(left_s if alone else min(left_s, AGAIN_S), mark)
            left_s -= loop.time() - began

    async def _is_known(self, name: str, version: str | None) -> bool:
        """Whether a host should have what it had at that version, as far as changes tell."""
        seen = self._seen.get(name)
        if (
            seen is None
            or seen.version != version
            or asyncio.get_running_loop().time() > seen.until_s
        ):
            return False
        return not await self._service.changes.concerns(seen.number, seen.things)

    async def _look(self, name: str) -> HostState:
        """One or two at a time: each takes a moment, and a change may concern all hosts."""
        async with self._looking, self._service.database.read() as db:
            if not await hosts.is_known(db, name):
                raise absent("Host", name)
            found = await hosts.look(db, self._service, name)
        # before the rows are written: a report of the version before must not take for gone what the host is about to hear of
        self._service.told.remember(found.state, found.number)
        if not found.state.own <= found.held:
            async with self._service.database.write() as db:
                await sent_state.remember(db, name, found.state.own)
        until_s = asyncio.get_running_loop().time() + LOOK_EVERY_S
        self._seen[name] = Seen(found.state.version, found.things, found.number, until_s)
        return found.state

    async def report(self, call: ApiRequest) -> None:
        """What has been done."""
        name = self._name(call)
        try:
            told = msgspec.convert(call.body, HostReport)
        except msgspec.ValidationError as error:
            raise malformed(f"That is no report: {error}") from None
        service = self._service
        async with self._hearing[name]:  # in order
            async with service.database.read() as db:
                if not await hosts.is_news(db, service, name, told):
                    return
            async with service.database.write() as db:
                if await hosts.record(db, service, name, told):
                    await service.changes.add(db)


def _any(value: Any, where: str) -> None:
    del value, where
