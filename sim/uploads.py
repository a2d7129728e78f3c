"""Simulated S3 multipart client that retries slow requests, as SDKs do.

It calls the real handlers on any proxy. A part or a completion can be in flight twice while other
clients copy, replace and delete the object. Each upload is one write in the history, however often
its completion was sent. The only exception is a completion that the handler repeats under a new
request ID, because the store has forgotten whether the first one took effect.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, cast

from core.aws.caller import Identity
from core.aws.sigv4 import UNSIGNED_PAYLOAD
from core.env import Env
from core.http.server import Body, Response
from proxy.quota import Quotas
from proxy.s3.call import Call
from proxy.s3.operations import complete, multipart
from proxy.s3.protocol.route import Target
from proxy.s3.protocol.xml import parse
from proxy.s3.sigv4 import ParsedSignature, Scope, Verified
from sim import history as h
from sim.cluster import ProxyNode, SimCluster
from sim.history import History
from store.contract import Store
from store.record import ObjectName, StoredObject

RETRY_TIMEOUTS_S = (0.003, 0.02, 0.3, 2.0)  # Timeouts after which the client retries.
ATTEMPTS = 4
HANDLER_TIMEOUT_S = 60.0
_SIGNED = ParsedSignature(Scope("", "", "", "", frozenset(), b""), "", "", UNSIGNED_PAYLOAD)

Handler = Callable[[Call], Awaitable[Response]]


def build_call(
    store: Store,
    env: Env,
    key: ObjectName,
    query: Mapping[str, str] | None = None,
    *,
    body: bytes = b"",
    headers: Mapping[bytes, bytes] | None = None,
) -> Call:
    """Build an authenticated S3 request for an object, as passed to a handler."""
    identity = Identity("sim", key.account)
    target = Target(key.container, key.name)
    verified = Verified(_SIGNED, b"")
    call = Call(store, env, target, identity=identity, verified=verified, quotas=Quotas(store))
    call.query, call.headers = query or {}, headers or {}
    call.body = Body(None, len(body))
    if body:
        call.body.feed(body)
    call.body.finish()
    return call


def completion_document(etags: Mapping[int, str]) -> bytes:
    """Build the CompleteMultipartUpload document for these parts."""
    parts = "".join(
        f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        for number, etag in sorted(etags.items())
    )
    return f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()


def multipart_etag(body: bytes) -> str:
    """Return the ETag of a multipart object with a single part."""
    part = hashlib.md5(body, usedforsecurity=False).digest()
    return hashlib.md5(part, usedforsecurity=False).hexdigest() + "-1"


class RepeatObserver:
    """Store wrapper that records each repeated completion as another unacknowledged write."""

    def __init__(self, store: Store, record_write: Callable[[bytes], None]) -> None:
        self._store = store
        self._record_write = record_write

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    async def compose_object(self, *arguments: Any, **options: Any) -> StoredObject:
        """Compose an object. Only a repeated completion does not adopt the blobs of its parts."""
        if not options["adopt"]:
            self._record_write(options["request_id"])
        return await self._store.compose_object(*arguments, **options)


class Uploader:
    """Multipart client whose objects other clients overwrite, copy and delete."""

    def __init__(self, cluster: SimCluster, history: History, keys: list[ObjectName]) -> None:
        self._cluster = cluster
        self._history = history
        self._keys = keys
        self._rng: random.Random = cluster.fork_rng()

    async def run(self, count: int) -> None:
        """Upload `count` objects sequentially."""
        for number in range(count):
            await asyncio.sleep(self._rng.random() * 0.2)
            body = f"up/{number}/".encode() * self._rng.choice((2, 1500, 4000))
            await self._upload(self._rng.choice(self._keys), body)

    async def _upload(self, key: ObjectName, body: bytes) -> None:
        """Upload an object with a single part, which may be small."""
        initiated = await self._request(multipart.create_upload, key)
        if initiated is None:
            return
        assert isinstance(initiated.body, bytes)
        upload_id = parse(initiated.body, "InitiateMultipartUploadResult").value("UploadId") or ""
        query = {"uploadId": upload_id, "partNumber": "1"}
        if await self._request(multipart.upload_part, key, query=query, body=body) is None:
            return
        etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
        loop = self._cluster.loop
        operation = self._history.call("uploader", h.PUT, "/".join(key[1:3]), loop.now)
        operation.value = multipart_etag(body)
        repeated_requests: set[bytes] = set()

        def record_repeat(request_id: bytes) -> None:
            if request_id not in repeated_requests:
                repeated_requests.add(request_id)
                repeat = self._history.call("uploader", h.PUT, operation.key, loop.now)
                repeat.value, repeat.outcome = operation.value, h.UNKNOWN

        async def complete_upload(call: Call) -> Response:
            call.store = cast(Store, RepeatObserver(call.store, record_repeat))
            return await complete.complete_upload(call)

        completed = await self._request(
            complete_upload,
            key,
            query={"uploadId": upload_id},
            body=completion_document({1: etag}),
        )
        if completed is None:
            operation.outcome = h.UNKNOWN
        else:
            operation.finish(loop.now, h.OK)

    async def _request(self, handler: Handler, key: ObjectName, **options: Any) -> Response | None:
        """Send a request to random proxies until one succeeds, or return None.

        Earlier attempts keep running, because their proxies do not detect that the client has left.
        """
        attempts: set[asyncio.Task[Response]] = set()
        for _ in range(ATTEMPTS):
            proxy = self._rng.choice(self._cluster.proxies)
            timeout_s = self._rng.choice(RETRY_TIMEOUTS_S)
            if proxy.store is None:
                await asyncio.sleep(timeout_s)
                continue
            attempts.add(
                self._start_attempt(
                    proxy, build_call(proxy.store, proxy.env, key, **options), handler
                )
            )
            done, attempts = await asyncio.wait(
                attempts, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
            )
            for task in done:
                if not task.cancelled() and task.exception() is None:
                    return task.result()
        return None

    def _start_attempt(
        self, proxy: ProxyNode, call: Call, handler: Handler
    ) -> asyncio.Task[Response]:
        async def work() -> Response:
            async with asyncio.timeout(HANDLER_TIMEOUT_S):
                return await handler(call)

        task: asyncio.Task[Response] = self._cluster.loop.run_as(
            proxy.name, lambda: asyncio.ensure_future(work())
        )
        task.add_done_callback(_retrieve_exception)
        return task


def _retrieve_exception(task: asyncio.Task[Response]) -> None:
    """Retrieve a task's exception, because the client may have stopped waiting."""
    if not task.cancelled():
        task.exception()
