"""Live S3 and Swift clients that record a history of operations on shared names.

Operations are plain or conditional. Every attempt is one operation in the history, with no hidden
retries. A 5xx response or a broken connection leaves a write's outcome unknown.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from typing import NamedTuple

from ringstack.object_client.clients import Failed, Response, S3Client, SwiftClient
from sim import history as h
from sim.history import History, Operation

CONTAINER = "linear"
KINDS = (
    *([h.GET] * 6),
    *([h.PUT] * 2),
    *([h.PUT_IF_MATCH] * 4),
    *([h.PUT_IF_ABSENT] * 1),
    *([h.DELETE] * 1),
    *([h.DELETE_IF_MATCH] * 1),
)
SIZES = (64, 64, 512, 4096, 20_000)
HEAD_SHARE = 0.25  # Of the reads. Like plain S3 GETs, these can take the proxy's short path.
TIMEOUT_S = 25.0


class Endpoints(NamedTuple):
    """S3 and Swift endpoint URLs with their credentials."""

    s3_url: str
    access_key: str
    secret_key: str
    region: str
    swift_auth: str
    user: str
    key: str


class LiveClient:
    """Test client with an S3 and a Swift connection. `violations` lists invalid responses.

    All clients share the last ETag observed for each name and use it in conditional requests. Many
    conditions therefore hold, and many others fail only because another client has just written the
    object.
    """

    def __init__(  # noqa: PLR0913
        self,
        history: History,
        endpoints: Endpoints,
        number: int,
        last_etags: dict[str, str | None],
        *,
        keys: int,
        seed: int,
        prefix: str = "",
        pause_s: float = 0.0,
    ) -> None:
        self._history = history
        self._endpoints = endpoints
        self._name = f"c{number}"
        self._keys = [f"{prefix}name-{key}" for key in range(keys)]
        self._random = random.Random(f"{seed}/{prefix}{number}")
        self._last_etags = last_etags
        self._pause_s = pause_s
        self._count = 0
        self.violations: list[str] = []

    async def run(self, until: float) -> None:
        """Perform operations until the event loop's time reaches `until`."""
        e = self._endpoints
        s3 = S3Client(e.s3_url, e.access_key, e.secret_key, e.region, resend=False)
        swift = SwiftClient(e.swift_auth, e.user, e.key, resend=False)
        loop = asyncio.get_running_loop()
        async with s3:
            await log_in(swift)
            while loop.time() < until:
                await self._step(s3, swift)
                if self._pause_s:
                    await asyncio.sleep(self._pause_s)
            await swift.__aexit__(None, None, None)

    async def _step(self, s3: S3Client, swift: SwiftClient) -> None:
        kind = self._random.choice(KINDS)
        key = self._random.choice(self._keys)
        is_head = kind == h.GET and self._random.random() < HEAD_SHARE
        loop = asyncio.get_running_loop()
        operation = self._history.call(self._name, kind, key, loop.time())
        operation.expected = self._last_etags.get(key) or "0" * 32
        try:
            async with asyncio.timeout(TIMEOUT_S):
                response = await (
                    s3.head(CONTAINER, key) if is_head else self._send(s3, swift, operation)
                )
        except (Failed, OSError, TimeoutError):
            await asyncio.sleep(0.02)
            return
        self._record_outcome(operation, response, loop.time(), is_head=is_head)

    async def _send(self, s3: S3Client, swift: SwiftClient, operation: Operation) -> Response:
        kind, key = operation.kind, operation.key
        if kind == h.GET:
            client = s3 if self._random.random() < 0.5 else swift
            return await client.get(CONTAINER, key)
        if kind == h.DELETE:
            return await swift.delete(CONTAINER, key)
        headers = {"if-match": f'"{operation.expected}"'}
        if kind == h.DELETE_IF_MATCH:
            return await s3.delete(CONTAINER, key, headers=headers)
        body = self._body()
        operation.value = hashlib.md5(body, usedforsecurity=False).hexdigest()
        if kind == h.PUT:
            client = s3 if self._random.random() < 0.5 else swift
            return await client.put(CONTAINER, key, body)
        if kind == h.PUT_IF_ABSENT:
            headers = {"if-none-match": "*"}
        return await s3.put(CONTAINER, key, body, headers=headers)

    def _body(self) -> bytes:
        self._count += 1
        tag = f"{self._name}/{self._count}/".encode()
        size = self._random.choice(SIZES)
        return (tag * (size // len(tag) + 1))[:size]

    def _record_outcome(
        self, operation: Operation, response: Response, now: float, *, is_head: bool
    ) -> None:
        """Record a response as the operation's outcome in the history."""
        kind, key = operation.kind, operation.key
        if kind == h.GET:
            if response.status == 200:
                operation.value = response.fields.get("etag", "").strip('"')
                md5 = hashlib.md5(response.body, usedforsecurity=False).hexdigest()
                if not is_head and md5 != operation.value:
                    self.violations.append(f"{key}: the body does not match its ETag")
            elif response.status != 404:
                return
            self._last_etags[key] = operation.value
            operation.finish(now, h.OK)
        elif response.status in {200, 201, 204}:
            self._last_etags[key] = operation.value
            operation.finish(now, h.OK)
        elif response.status in {404, 412}:
            self._last_etags.pop(key, None)
            operation.finish(now, h.REFUSED)
        elif response.status < 500:
            self.violations.append(f"{kind} of {key}: unexpected status {response.status}")


async def log_in(swift: SwiftClient) -> None:
    """Authenticate to Swift, retrying until it succeeds."""
    while True:
        try:
            await swift.log_in()
            return
        except (Failed, OSError):
            await asyncio.sleep(0.1)
