"""Per-bucket request and byte counters, reported to telemetry once a minute.

Counting costs three additions, and no request waits for a report. Rejected requests are not
counted, so unauthorized clients cannot add to an owner's usage. A killed process loses its last
minute of counts.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Awaitable, Callable

from core.aws.principal import ACCOUNT_PREFIX
from core.env import Env
from core.errors import RingstackError
from core.http.client import Reply
from core.http.message import Body, Request, Response
from core.telemetry.traffic import BUCKETS_MAX, ENTRIES_MAX, NAME_BYTES_MAX, BucketTraffic, Report

log = logging.getLogger("ringstack.metering")

# Request context key for the account and bucket that the S3 or Swift API resolved.
BUCKET_CONTEXT_KEY = "place"
REPORT_INTERVAL_S = 60.0
# Matches a project's account name.
PROJECT = re.compile(rf"{ACCOUNT_PREFIX}[\w-]{{1,64}}", re.ASCII)
BucketKey = tuple[str, str]
Send = Callable[[Report], Awaitable[Reply]]


class Traffic:
    """Traffic counters of one proxy process."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._counters: dict[BucketKey, BucketTraffic] = {}
        self._unacknowledged: Report | None = None

    def count(self, request: Request, response: Response) -> None:
        """Count a request and its response. A streamed body is counted as it is read."""
        bucket_key = request.context.get(BUCKET_CONTEXT_KEY)
        if bucket_key is None or response.status >= 400:
            return
        used = self.counters_of(bucket_key)
        used.requests += 1
        used.incoming_bytes += request.body.consumed_bytes
        if not isinstance(response.body, bytes):
            response.body = _CountingBody(self, bucket_key, request.body, response.body)
        elif request.method != "HEAD":
            used.outgoing_bytes += len(response.body)

    def counters_of(self, bucket_key: BucketKey) -> BucketTraffic:
        """Return the current counters for an (account, bucket) pair, creating them if necessary.

        If `BUCKETS_MAX` entries exist, or the bucket name is too long or unprintable, the project's
        counters are returned instead. If `ENTRIES_MAX` entries exist, or the account is not a
        project, new counters are not stored and are never reported.
        """
        used = self._counters.get(bucket_key)
        if used is None:
            account, bucket = bucket_key
            is_plain = (
                len(bucket.encode(errors="replace")) <= NAME_BYTES_MAX and bucket.isprintable()
            )
            if bucket and (len(self._counters) >= BUCKETS_MAX or not is_plain):
                return self.counters_of((account, ""))
            used = BucketTraffic(account.removeprefix(ACCOUNT_PREFIX), bucket)
            if PROJECT.fullmatch(account) and len(self._counters) < ENTRIES_MAX:
                self._counters[bucket_key] = used
        return used

    async def report(self, send: Send) -> None:
        """Send the current counts to telemetry.

        An unacknowledged report is resent unchanged while counting continues.
        """
        try:
            await self._send(send)
            if self._counters and self._unacknowledged is None:
                self._unacknowledged = Report(self._env.wall_us(), list(self._counters.values()))
                self._counters = {}
                await self._send(send)
        except RingstackError as error:
            log.info("traffic report failed and will be retried: %s", error)

    async def _send(self, send: Send) -> None:
        if self._unacknowledged is None:
            return
        status = (await send(self._unacknowledged)).status
        if status >= 300:
            log.warning("traffic report was rejected with status %d", status)
        if status < 500 and status != 429:
            self._unacknowledged = None

    async def report_forever(self, send: Send) -> None:
        """Send a report every `REPORT_INTERVAL_S` seconds until cancelled."""
        while True:
            await asyncio.sleep(REPORT_INTERVAL_S)
            await self.report(send)


class _CountingBody:
    """Response body wrapper that counts bytes while the response streams.

    It also counts request bytes that are read during that time. It is not a generator, because it
    must close the body even if iteration never started.
    """

    __slots__ = ("_body", "_bucket_key", "_received_bytes", "_request_body", "_traffic")

    def __init__(
        self,
        traffic: Traffic,
        bucket_key: BucketKey,
        request_body: Body,
        body: AsyncIterator[bytes],
    ) -> None:
        self._traffic, self._bucket_key, self._body = traffic, bucket_key, body
        self._request_body, self._received_bytes = request_body, request_body.consumed_bytes

    def __aiter__(self) -> _CountingBody:
        return self

    async def __anext__(self) -> bytes:
        chunk = await anext(self._body)
        used = self._traffic.counters_of(self._bucket_key)
        used.outgoing_bytes += len(chunk)
        used.incoming_bytes += self._request_body.consumed_bytes - self._received_bytes
        self._received_bytes = self._request_body.consumed_bytes
        return chunk

    async def aclose(self) -> None:
        """Close the wrapped response body."""
        close = getattr(self._body, "aclose", None)
        if close is not None:
            await close()
