"""Simulated clients that contend for a few names and record a history."""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import AsyncIterator

from core.errors import NotFound, PreconditionFailed, Refused, RingstackError
from core.limits import STRIPE_BYTES
from sim import history as h
from sim.cluster import SimCluster
from sim.history import History, Operation
from sim.uploads import multipart_etag
from store.cluster_store import ClusterStore
from store.contract import Check
from store.record import BodyDigest, Draft, ListQuery, ObjectName, ObjectRecord

ACCOUNT = "AUTH_sim"
CONTAINERS = ("plain", "coded")
KINDS = (
    *([h.GET] * 5),
    *([h.PUT] * 3),
    "copy",
    *([h.PUT_IF_MATCH] * 4),
    *([h.PUT_IF_ABSENT] * 2),
    *([h.DELETE] * 2),
    h.DELETE_IF_MATCH,
    h.DISCARD,
    *(["append"] * 3),
    "list",
)
OPERATION_TIMEOUT_S = 40.0
LARGE_RATE = 0.01
# Prefix of names that are created in order and only once, though several clients may try.
SERIES = "log/"
NEW_RATE = 0.6


class InvariantViolation(Exception):
    """Error raised when a client observes an invariant violation."""


def etag_is(expected: str | None) -> Check:
    """Return a precondition that the object exists with this ETag."""

    def check(record: ObjectRecord | None) -> None:
        if record is None or record.etag != expected:
            raise PreconditionFailed("PreconditionFailed", "the ETag does not match")

    return check


def require_absent(record: ObjectRecord | None) -> None:
    """Raise PreconditionFailed if the object exists."""
    if record is not None:
        raise PreconditionFailed("PreconditionFailed", "the object already exists")


async def iter_chunks(body: bytes, pause_s: float = 0.0) -> AsyncIterator[bytes]:
    """Yield a body in chunks, optionally pausing before the last one."""
    for start in range(0, len(body), 7000):
        if pause_s and start + 7000 >= len(body):
            await asyncio.sleep(pause_s)
        yield body[start : start + 7000]


def draft_of(digest: BodyDigest) -> Draft:
    """Return an object draft without metadata."""
    del digest
    return Draft("text/plain", {})


async def read_etag(store: ClusterStore, key: ObjectName) -> str:
    """Read a whole object, verify its body and return its ETag.

    Raises:
        NotFound: The object does not exist.
        InvariantViolation: The body does not match its record.
    """
    stored = await store.get_object(key)
    body = b"".join([bytes(piece) async for piece in store.read(stored)])
    etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
    if stored.record.etag.endswith("-1"):
        etag = multipart_etag(body)
    if etag != stored.record.etag or len(body) != stored.record.size:
        raise InvariantViolation(f"{key.name}: the body differs from the data written")
    return etag


class Client:
    """Client that sends each operation through a random proxy."""

    def __init__(
        self,
        cluster: SimCluster,
        history: History,
        name: str,
        keys: list[ObjectName],
        added: list[ObjectName],
        *,
        discards: bool = True,
    ) -> None:
        # Only volumes discard objects, and never objects written through S3.
        self._discards = discards
        self._cluster = cluster
        self._history = history
        self._rng = cluster.fork_rng()
        self._name = name
        self._keys = keys
        self._added = added
        self._last_etags: dict[ObjectName, str | None] = {}
        self._count = 0

    async def run(self, count: int) -> None:
        """Perform `count` operations sequentially."""
        for _ in range(count):
            await asyncio.sleep(self._rng.random() * 0.03)
            await self.step()

    async def step(self) -> None:
        """Perform one random operation."""
        proxies = [proxy for proxy in self._cluster.proxies if proxy.store is not None]
        if not proxies:
            return
        proxy = self._rng.choice(proxies)
        assert proxy.store is not None
        key = self._rng.choice([*self._keys, *self._added[-1:]])
        kind = self._rng.choice(KINDS)
        if kind == h.DISCARD and not self._discards:
            kind = h.DELETE
        if kind == "append":
            kind, key = h.PUT_IF_ABSENT, self._next_series_name()
        if kind == "list":
            work = self._list(proxy.store, key.container)
        elif kind == "copy":
            work = self._copy(proxy.store, key)
        else:
            work = self._act(proxy.store, kind, key)
        task = self._cluster.loop.run_as(
            proxy.name, lambda: asyncio.ensure_future(asyncio.wait_for(work, OPERATION_TIMEOUT_S))
        )
        # The proxy may die during the operation. The client then only sees a missing response.
        await asyncio.wait([task])
        if not task.cancelled() and isinstance(task.exception(), InvariantViolation):
            raise task.exception()

    def _next_series_name(self) -> ObjectName:
        """Return a name to create in the numbered sequence under the prefix `SERIES`.

        This is either the next unused name or the most recent one, so that clients sometimes race
        to create the same object.
        """
        if not self._added or self._rng.random() < NEW_RATE:
            name = f"{SERIES}{len(self._added):04d}"
            self._added.append(ObjectName(ACCOUNT, CONTAINERS[0], name))
        return self._added[-1]

    def _body(self) -> bytes:
        self._count += 1
        tag = f"{self._name}/{self._count}/".encode()
        size = self._rng.choice((40, 40, 600, 9000, 30_000))
        if self._rng.random() < LARGE_RATE:
            size = STRIPE_BYTES + 9000
        return (tag * (size // len(tag) + 1))[:size]

    async def _act(self, store: ClusterStore, kind: str, key: ObjectName) -> None:
        operation = self._history.call(self._name, kind, "/".join(key[1:3]), self._cluster.loop.now)
        operation.expected = self._last_etags.get(key)
        try:
            await self._perform(store, operation, key)
            operation.finish(self._cluster.loop.now, h.OK)
        except NotFound:
            self._last_etags[key] = None
            outcome = h.OK if kind == h.GET else h.REFUSED
            operation.finish(self._cluster.loop.now, outcome)
        except PreconditionFailed:
            operation.finish(self._cluster.loop.now, h.REFUSED)
        except (RingstackError, TimeoutError):
            operation.outcome = h.UNKNOWN

    async def _perform(self, store: ClusterStore, operation: Operation, key: ObjectName) -> None:
        kind = operation.kind
        if kind == h.GET:
            operation.value = self._last_etags[key] = await read_etag(store, key)
            return
        if kind == h.DISCARD:
            await store.discard_objects(key.account, key.container, [key.name])
            self._last_etags[key] = None
            return
        if kind in {h.DELETE, h.DELETE_IF_MATCH}:
            check = None if kind == h.DELETE else etag_is(operation.expected)
            await store.delete_object(key, check=check)
            self._last_etags[key] = None
            return
        body = self._body()
        operation.value = hashlib.md5(body, usedforsecurity=False).hexdigest()
        if kind == h.PUT_IF_ABSENT and key.name.startswith(SERIES):
            draft = Draft("text/plain", {}, etag=operation.value)
            await store.put_bytes(key, body, draft, check=require_absent, series=SERIES)
            self._last_etags[key] = operation.value
            return
        check = {
            h.PUT: None,
            h.PUT_IF_MATCH: etag_is(operation.expected),
            h.PUT_IF_ABSENT: require_absent,
        }[kind]
        pause_s = 0.0
        # A slow upload stores its first blob long before its record.
        if len(body) > STRIPE_BYTES:
            pause_s = self._rng.choice((0.0, 0.3, 2.0))
        await store.put_object(key, iter_chunks(body, pause_s), draft_of, check=check)
        self._last_etags[key] = operation.value

    async def _copy(self, store: ClusterStore, key: ObjectName) -> None:
        """Copy a random object, possibly the same one, by referencing its blobs."""
        loop = self._cluster.loop
        try:
            source = await store.get_object(self._rng.choice(self._keys))
        except (RingstackError, TimeoutError):
            return
        operation = self._history.call(self._name, h.PUT, "/".join(key[1:3]), loop.now)
        operation.value = source.record.etag
        draft = Draft("text/plain", {}, etag=source.record.etag)
        try:
            await store.copy_object(source, key, draft)
            operation.finish(loop.now, h.OK)
            self._last_etags[key] = operation.value
        except Refused:  # The source changed, so nothing was written.
            operation.kind, operation.outcome = h.GET, h.UNKNOWN
        except (RingstackError, TimeoutError):
            operation.outcome = h.UNKNOWN

    async def _list(self, store: ClusterStore, container: str) -> None:
        """Record a listing as an independent read of every name in the container."""
        keys = [key for key in self._keys if key.container == container]
        operations = [
            self._history.call(self._name, h.GET, "/".join(key[1:3]), self._cluster.loop.now)
            for key in keys
        ]
        try:
            page = await store.list_objects(ACCOUNT, container, ListQuery())
        except (RingstackError, TimeoutError):
            return
        listed_etags = {row.name: row.summary.etag for row in page.rows if row.summary is not None}
        for key, operation in zip(keys, operations, strict=True):
            operation.value = listed_etags.get(key.name)
            operation.finish(self._cluster.loop.now, h.OK)


def choose_keys(rng: random.Random) -> list[ObjectName]:
    """Return a few object names in a replicated and an erasure-coded container."""
    count = rng.randint(1, 4)
    return [
        ObjectName(ACCOUNT, container, f"key{number}")
        for container in CONTAINERS
        for number in range(count)
    ]
