"""A client of the S3 dialect that makes objects of parts as SDKs do: whatever is not answered soon is sent again.

The handlers are the real ones, at any proxy. A part may be on its way twice, a completion too, while others copy, replace and
delete what it has made. In the history each upload is one write, however often its completion was sent.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from core.env import Env
from core.http.server import Body, Response
from proxy.caller import Identity
from proxy.quota import Quotas
from proxy.s3 import complete, multipart
from proxy.s3.call import Call
from proxy.s3.route import Target
from proxy.s3.sigv4 import UNSIGNED_PAYLOAD, Scope, Signed, Verified
from proxy.s3.xml import parse
from sim import history as h
from sim.cluster import ProxyNode, SimCluster
from sim.history import History
from store.contract import Store
from store.record import ObjectName

PATIENCE_S = (0.003, 0.02, 0.3, 2.0)  # after which the client asks again
TRIES = 4
GIVEN_UP_S = 60.0
_SIGNED = Signed(Scope("", "", "", "", (), frozenset(), b""), "", "", UNSIGNED_PAYLOAD)

Handler = Callable[[Call], Awaitable[Response]]


def call_of(
    store: Store,
    env: Env,
    where: ObjectName,
    query: Mapping[str, str] | None = None,
    *,
    body: bytes = b"",
    headers: Mapping[bytes, bytes] | None = None,
) -> Call:
    """A verified request about an object, as its handler gets it."""
    identity = Identity("sim", where.account)
    target = Target(where.container, where.name)
    verified = Verified(_SIGNED, b"")
    call = Call(store, env, target, identity=identity, verified=verified, quotas=Quotas(store))
    call.query, call.headers = query or {}, headers or {}
    call.body = Body(None, len(body))
    if body:
        call.body.feed(body)
    call.body.finish()
    return call


def completion(etags: Mapping[int, str]) -> bytes:
    """The document that names parts."""
    parts = "".join(
        f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        for number, etag in sorted(etags.items())
    )
    return f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()


def joined_etag(body: bytes) -> str:
    """Of an object that was made of one part."""
    part = hashlib.md5(body, usedforsecurity=False).digest()
    return hashlib.md5(part, usedforsecurity=False).hexdigest() + "-1"


class Uploader:
    """One client, whose objects others overwrite, copy and delete."""

    def __init__(self, cluster: SimCluster, history: History, keys: list[ObjectName]) -> None:
        self._cluster = cluster
        self._history = history
        self._keys = keys
        self._rng: random.Random = cluster.fork_rng()

    async def run(self, count: int) -> None:
        """Make objects, one after another."""
        for number in range(count):
            await asyncio.sleep(self._rng.random() * 0.2)
            body = f"up/{number}/".encode() * self._rng.choice((2, 1500, 4000))
            await self._upload(self._rng.choice(self._keys), body)

    async def _upload(self, key: ObjectName, body: bytes) -> None:
        """An object of one part, which may be small."""
        begun = await self._ask(multipart.create_upload, key)
        if begun is None:
            return
        assert isinstance(begun.body, bytes)
        upload_id = parse(begun.body, "InitiateMultipartUploadResult").value("UploadId") or ""
        query = {"uploadId": upload_id, "partNumber": "1"}
        if await self._ask(multipart.upload_part, key, query=query, body=body) is None:
            return
        etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
        loop = self._cluster.loop
        operation = self._history.call("uploader", h.PUT, "/".join(key[1:3]), loop.now)
        operation.value = joined_etag(body)
        done = await self._ask(
            complete.complete_upload,
            key,
            query={"uploadId": upload_id},
            body=completion({1: etag}),
        )
        if done is None:
            operation.outcome = h.UNKNOWN
        else:
            operation.finish(loop.now, h.OK)

    async def _ask(self, handler: Handler, where: ObjectName, **options: Any) -> Response | None:
        """Send a request, and again while it is not answered, to any proxy; None when it is refused or never answered.

        Earlier tries go on: the client has left, but their proxies do not know.
        """
        tries: set[asyncio.Task[Response]] = set()
        for _ in range(TRIES):
            proxy = self._rng.choice(self._cluster.proxies)
            patience_s = self._rng.choice(PATIENCE_S)
            if proxy.store is None:
                await asyncio.sleep(patience_s)
                continue
            tries.add(
                self._begin(proxy, call_of(proxy.store, proxy.env, where, **options), handler)
            )
            done, tries = await asyncio.wait(
                tries, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED
            )
            for one in done:
                if not one.cancelled() and one.exception() is None:
                    return one.result()
        return None

    def _begin(self, proxy: ProxyNode, call: Call, handler: Handler) -> asyncio.Task[Response]:
        async def work() -> Response:
            async with asyncio.timeout(GIVEN_UP_S):
                return await handler(call)

        task: asyncio.Task[Response] = self._cluster.loop.run_as(
            proxy.name, lambda: asyncio.ensure_future(work())
        )
        task.add_done_callback(_heard)
        return task


def _heard(task: asyncio.Task[Response]) -> None:
    """Nobody may be left to ask what became of it."""
    if not task.cancelled():
        task.exception()
