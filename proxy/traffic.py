"""Counts requests and the bytes of their bodies by bucket, and tells telemetry once a minute.

Counting is three additions, and no request waits for the telling. What is refused counts for nobody: strangers put nothing on an owner's
meters that he has not allowed. A process that is killed takes its last minute with it.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Awaitable, Callable

from core.api.client import Reply
from core.env import Env
from core.errors import RingstackError
from core.http.message import Body, Request, Response
from core.telemetry.traffic import BUCKETS_MAX, NAME_BYTES_MAX, USED_MAX, Report, Used
from proxy.access.principal import ACCOUNT_PREFIX

log = logging.getLogger("ringstack.metering")

PLACE = "place"  # in a request's context: the account and the bucket that a dialect has found
EVERY_S = 60.0
PROJECT = re.compile(rf"{ACCOUNT_PREFIX}[\w-]{{1,64}}", re.ASCII)  # the account of one
Place = tuple[str, str]
Send = Callable[[Report], Awaitable[Reply]]


class Traffic:
    """Of one process."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._used: dict[Place, Used] = {}
        self._unheard: Report | None = None

    def count(self, request: Request, response: Response) -> None:
        """A request that has its answer; what is streamed counts as it is taken."""
        place = request.context.get(PLACE)
        if place is None or response.status >= 400:
            return
        used = self.of(place)
        used.requests += 1
        used.incoming_bytes += request.body.taken
        if not isinstance(response.body, bytes):
            response.body = _Counted(self, place, request.body, response.body)
        elif request.method != "HEAD":
            used.outgoing_bytes += len(response.body)

    def of(self, place: Place) -> Used:
        """Where a bucket is counted now. What a report has no room for counts for its project, or in the end for nobody."""
        used = self._used.get(place)
        if used is None:
            account, bucket = place
            is_plain = (
                len(bucket.encode(errors="replace")) <= NAME_BYTES_MAX and bucket.isprintable()
            )
            if bucket and (len(self._used) >= BUCKETS_MAX or not is_plain):
                return self.of((account, ""))
            used = Used(account.removeprefix(ACCOUNT_PREFIX), bucket)
            if PROJECT.fullmatch(account) and len(self._used) < USED_MAX:
                self._used[place] = used
        return used

    async def tell(self, send: Send) -> None:
        """Send what was counted. A report that is not heard goes again as it is, and counting goes on meanwhile."""
        try:
            await self._send(send)
            if self._used and self._unheard is None:
                self._unheard = Report(self._env.wall_us(), list(self._used.values()))
                self._used = {}
                await self._send(send)
        except RingstackError as error:
            log.info("traffic is told later: %s", error)

    async def _send(self, send: Send) -> None:
        if self._unheard is None:
            return
        status = (await send(self._unheard)).status
        if status >= 300:
            log.warning("a report of traffic is answered with %d", status)
        if status < 500 and status != 429:
            self._unheard = None

    async def tell_for_ever(self, send: Send) -> None:
        """Again and again, until cancelled."""
        while True:
            await asyncio.sleep(EVERY_S)
            await self.tell(send)


class _Counted:
    """The body of an answer, and what is still read of the request's while it is made. No generator: it is closed also if it was never begun."""

    __slots__ = ("_asked", "_body", "_place", "_taken", "_traffic")

    def __init__(
        self, traffic: Traffic, place: Place, asked: Body, body: AsyncIterator[bytes]
    ) -> None:
        self._traffic, self._place, self._body = traffic, place, body
        self._asked, self._taken = asked, asked.taken

    def __aiter__(self) -> _Counted:
        return self

    async def __anext__(self) -> bytes:
        chunk = await anext(self._body)
        used = self._traffic.of(self._place)
        used.outgoing_bytes += len(chunk)
        used.incoming_bytes += self._asked.taken - self._taken
        self._taken = self._asked.taken
        return chunk

    async def aclose(self) -> None:
        """Nothing more is wanted."""
        close = getattr(self._body, "aclose", None)
        if close is not None:
            await close()
