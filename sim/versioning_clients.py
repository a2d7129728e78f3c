"""Clients of a container that enables versioning during writes, and its lifecycle.

The clients' observations must match a single order of changes (`sim.versions`).
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from typing import Any

from core.errors import NotFound, Refused, RingstackError
from proxy.s3 import lifecycle
from proxy.s3.operations import expiration
from sim import history as h
from sim.cluster import SimCluster
from sim.env import EPOCH_US, SimEnv
from sim.history import History, Operation
from sim.versions import ENABLE, LIST, LOCKED, MARKER, NEWER_KEPT, REMOVE
from sim.workload import ACCOUNT, OPERATION_TIMEOUT_S, InvariantViolation, iter_chunks
from store import object_lock
from store.cluster_store import ClusterStore
from store.history.paged_history import PAGE_ENTRIES
from store.history.versions import ATTRIBUTE, ENABLED
from store.record import Draft, ListQuery, ObjectName

CONTAINER = "versions"
KEYS = tuple(ObjectName(ACCOUNT, CONTAINER, f"kept{number}") for number in range(2))
CLIENTS, OPERATIONS = 3, 10
KINDS = (*([h.PUT] * 4), *([h.DELETE] * 2), *([REMOVE] * 3), *([h.GET] * 3), *([LIST] * 2))
SIZES = (40, 600, 9000, 30_000)
LOCKED_EVERY = 3
CLOCK_JUMP_EVERY, CLOCK_JUMP_US = (
    4,
    3 * 365 * object_lock.DAY_US,
)  # In one of `CLOCK_JUMP_EVERY` operations, the proxy's clock is ahead by `CLOCK_JUMP_US`.
RULE = lifecycle.Rule("old", enabled=True, noncurrent_days=1, noncurrent_kept=NEWER_KEPT)
RULE_DAY_US = 200_000


class VersioningClient:
    """Versioning client that learns version IDs from its own writes and listings."""

    def __init__(self, cluster: SimCluster, history: History, name: str) -> None:
        self._cluster = cluster
        self._history = history
        self._name = name
        self._rng = cluster.fork_rng()
        self._ids: dict[str, bytes] = {}
        self._count = 0

    async def run(self, *, enables: bool) -> None:
        """Run operations sequentially. With `enables`, also enable versioning partway."""
        # With tiny pages, all clients use one key, so that its history gets several page heights.
        keys = KEYS if self._cluster.page_entries == PAGE_ENTRIES else KEYS[:1]
        for number in range(OPERATIONS * len(KEYS) // len(keys)):
            await asyncio.sleep(self._rng.random() * 0.1)
            key = self._rng.choice(keys)
            if enables and number == OPERATIONS // 3:
                await self._run_on_proxy(self._enable)
            else:
                await self._run_on_proxy(self._act, key)

    async def _run_on_proxy(self, action: Any, *arguments: Any) -> None:
        proxies = [proxy for proxy in self._cluster.proxies if proxy.store is not None]
        if not proxies:
            return
        proxy = self._rng.choice(proxies)
        work = action(proxy.store, *arguments)
        env, jump_us = proxy.env, 0 if self._rng.randrange(CLOCK_JUMP_EVERY) else CLOCK_JUMP_US
        env.skew_us += jump_us
        task = self._cluster.loop.run_as(
            proxy.name, lambda: asyncio.ensure_future(asyncio.wait_for(work, OPERATION_TIMEOUT_S))
        )
        await asyncio.wait([task])
        env.skew_us -= jump_us
        if not task.cancelled() and isinstance(task.exception(), InvariantViolation):
            raise task.exception()

    async def _enable(self, store: ClusterStore) -> None:
        """Enable versioning and record that operation for every name."""
        loop = self._cluster.loop
        operations = [self._history.call(self._name, ENABLE, key.name, loop.now) for key in KEYS]
        rules = {lifecycle.ATTRIBUTE: lifecycle.encode_rules([RULE])}
        try:
            await store.update_container(ACCOUNT, CONTAINER, {ATTRIBUTE: ENABLED, **rules})
        except (RingstackError, TimeoutError):
            return
        for operation in operations:
            operation.finish(loop.now, h.OK)

    async def _act(self, store: ClusterStore, key: ObjectName) -> None:
        loop = self._cluster.loop
        kind = self._rng.choice(KINDS)
        if kind == REMOVE and not self._ids:
            kind = h.GET
        operation = self._history.call(self._name, kind, key.name, loop.now)
        if kind == REMOVE:
            operation.expected = self._rng.choice(list(self._ids))
        try:
            await self._perform(store, operation, key)
            operation.finish(loop.now, h.OK)
        except NotFound:
            operation.finish(loop.now, h.OK if kind == h.GET else h.REFUSED)
        except Refused as error:
            if error.code != "ObjectLocked":
                raise
            operation.finish(loop.now, h.REFUSED)
        except (RingstackError, TimeoutError):
            operation.outcome = h.UNKNOWN

    async def _perform(self, store: ClusterStore, operation: Operation, key: ObjectName) -> None:
        if operation.kind == h.GET:
            operation.value = await read_version(store, key, None)
        elif operation.kind == LIST:
            rows = await list_versions(store, key)
            operation.value = ",".join(etag for etag, _ in rows)
            # Skip the null version, because its content can change.
            self._ids |= {
                etag: version_id for etag, version_id in rows if version_id and etag != MARKER
            }
        elif operation.kind == h.DELETE:
            await store.delete_object(key)
        elif operation.kind == REMOVE:
            await store.delete_version(key, self._ids[str(operation.expected)])
        else:
            self._count += 1
            tag = f"{self._name}/{self._count}/".encode()
            size = self._rng.choice(SIZES)
            body = (tag * (size // len(tag) + 1))[:size]
            operation.value = hashlib.md5(body, usedforsecurity=False).hexdigest()
            locks: dict[str, str] = {}
            if self._versioning_enabled() and not self._rng.randrange(LOCKED_EVERY):
                operation.expected = LOCKED
                until_us = EPOCH_US + 365 * object_lock.DAY_US
                locks = object_lock.retention(object_lock.COMPLIANCE, until_us)
            draft = Draft("a/b", locks)
            stored = await store.put_object(key, iter_chunks(body), lambda _: draft)
            if stored.record.version_id:
                self._ids[operation.value] = stored.record.version_id

    def _versioning_enabled(self) -> bool:
        """Return True if versioning is known to be enabled, which object lock requires."""
        return any(
            operation.kind == ENABLE and operation.outcome == h.OK
            for operation in self._history.operations
        )


class LifecycleRunner:
    """Worker that repeatedly applies the lifecycle rule in processes that may crash."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._rng = cluster.fork_rng()

    async def run(self, passes: int) -> None:
        """Run `passes` lifecycle passes sequentially."""
        for _ in range(passes):
            await asyncio.sleep(self._rng.random() * 0.2)
            proxies = [proxy for proxy in self._cluster.proxies if proxy.store is not None]
            if not proxies:
                continue
            proxy = self._rng.choice(proxies)
            assert proxy.store is not None
            work = self.one_pass(proxy.env, proxy.store)
            task = self._cluster.loop.run_as(
                proxy.name,
                lambda work=work: asyncio.ensure_future(  # type: ignore[misc]
                    asyncio.wait_for(work, OPERATION_TIMEOUT_S)
                ),
            )
            await asyncio.wait([task])
            if not task.cancelled():
                with contextlib.suppress(RingstackError, TimeoutError):
                    task.result()

    async def one_pass(self, env: SimEnv, store: ClusterStore) -> None:
        """Run one lifecycle pass as the node daemon does."""
        await expiration.register_bucket(env, store, ACCOUNT, CONTAINER)
        worker = expiration.LifecycleWorker(env, store, day_us=RULE_DAY_US)
        await worker.run_pass(await store.time.now_us())


async def read_version(store: ClusterStore, key: ObjectName, version_id: bytes | None) -> str:
    """Read a version, verify its body and return its ETag.

    Raises:
        NotFound: The version does not exist.
        InvariantViolation: The body does not match its record.
    """
    stored = await store.get_object(key, version_id=version_id)
    body = b"".join([bytes(piece) async for piece in store.read(stored)])
    etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
    if etag != stored.record.etag:
        raise InvariantViolation(f"{key.name}: a version differs from the data written")
    return etag


async def list_versions(store: ClusterStore, key: ObjectName) -> list[tuple[str, bytes]]:
    """Return the ETag (or `MARKER`) and ID of each version, newest first."""
    page = await store.list_versions(ACCOUNT, CONTAINER, ListQuery(prefix=key.name))
    return [
        (MARKER if row.summary.marker else row.summary.etag, row.summary.version_id)
        for row in page.rows
        if row.summary is not None
    ]


async def verify_final_state(store: ClusterStore, history: History, cluster: SimCluster) -> None:
    """Record a final listing in the history and verify every version's body."""
    for key in KEYS:
        operation = history.call("final", LIST, key.name, cluster.loop.now)
        rows = await list_versions(store, key)
        operation.value = ",".join(etag for etag, _ in rows)
        operation.finish(cluster.loop.now, h.OK)
        for etag, version_id in rows:
            if etag != MARKER and await read_version(store, key, version_id) != etag:
                raise InvariantViolation(
                    f"{key.name}: the body of a version does not match its listing"
                )
