"""Clients of a container with two consumers, and the checks of their change record.

Each change names the value that its write replaced. The first deliveries of a key must therefore
form one chain from the missing key to its final value. A lost, invented or reordered change breaks
that chain, even if its write was never acknowledged.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from core.errors import NotFound, PreconditionFailed, RingstackError, Unavailable
from core.observability.request_scope import RequestScope, current_context
from sim.cluster import SimCluster
from sim.workload import ACCOUNT, OPERATION_TIMEOUT_S, InvariantViolation
from store.changes.backlog import Address, Change
from store.cluster_store import ClusterStore
from store.pending_changes import ObjectChange, Selection
from store.record import Draft, ObjectName, ObjectRecord

CONTAINER = "watched"
CONSUMERS = ("first", "second")  # Also the container attributes that subscribe them.
KEYS = tuple(f"doc{number}" for number in range(5))
CLIENTS, OPERATIONS = 3, 25
PAUSE_S = 0.15
FAILURE_RATE = 0.15  # Of deliveries, both before and after the destination has stored them.


class Write(msgspec.Struct, frozen=True):
    """A write with the entity tags before and after it. None stands for a missing key."""

    name: str
    before: str | None
    after: str | None


class Watchers:
    """The writers and the destinations of the container. Create them before the cluster starts."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._rng = cluster.fork_rng()
        self.failure_rate = FAILURE_RATE
        self.down: set[str] = set()  # Consumers whose destination rejects everything.
        self.acknowledged: set[str] = set()
        # The first deliveries, by consumer and key, with their sequences.
        self.received: dict[tuple[str, str], dict[Write, int]] = defaultdict(dict)
        cluster.on_proxy_start = self._connect

    def _connect(self, store: ClusterStore) -> None:
        for consumer in CONSUMERS:
            store.changes.selectors[consumer] = partial(_select, consumer)
            store.changes.receivers[consumer] = self
        asyncio.ensure_future(store.changes.recover_forever())  # noqa: RUF006

    async def deliver(self, address: Address, changes: Sequence[Change]) -> None:
        """Store changes as a slow and unreliable destination does."""
        await asyncio.sleep(self._rng.choice((0.001, 0.01, 0.3)))
        if address.consumer in self.down or self._rng.random() < self.failure_rate:
            raise Unavailable("Down", "the destination is down")
        for change in changes:
            write = msgspec.msgpack.decode(change.payload, type=Write)
            self.received[address.consumer, change.key].setdefault(write, change.sequence)
        if self._rng.random() < self.failure_rate:
            raise Unavailable("NoAnswer", "the response was lost")

    async def create_container(self, store: ClusterStore) -> None:
        """Create the container with both consumers."""
        subscriptions = dict.fromkeys(CONSUMERS, "on")
        await store.create_container(ACCOUNT, CONTAINER, policy=None, change=subscriptions)

    async def run(self) -> None:
        """Run all clients. In half of the runs, one destination is down until they finish."""
        self.down = set(CONSUMERS[: self._rng.randrange(2)])
        await asyncio.gather(*(self._run_client(f"w{number}") for number in range(CLIENTS)))
        self.down, self.failure_rate = set(), 0.0

    async def _run_client(self, client: str) -> None:
        for number in range(OPERATIONS):
            await asyncio.sleep(self._rng.random() * PAUSE_S)
            proxies = [proxy for proxy in self._cluster.proxies if proxy.store is not None]
            if not proxies:
                continue
            proxy, key = self._rng.choice(proxies), self._rng.choice(KEYS)
            assert proxy.store is not None
            kind = self._rng.choice(("put", "put", "create", "delete", "delete"))
            work = self.write(proxy.store, kind, key, f"{client}/{number}")
            limited = asyncio.wait_for(work, OPERATION_TIMEOUT_S)
            task = self._cluster.loop.run_as(proxy.name, partial(asyncio.ensure_future, limited))
            await asyncio.wait([task])
            if not task.cancelled():
                with contextlib.suppress(RingstackError, TimeoutError):
                    task.result()

    async def write(self, store: ClusterStore, kind: str, key: str, name: str) -> None:
        """Put, create or delete a key. `name` identifies the write, and is its entity tag."""
        where, context = ObjectName(ACCOUNT, CONTAINER, key), {"write": name, "before": ""}

        def check(record: ObjectRecord | None) -> None:
            if kind == "create" and record is not None:
                raise PreconditionFailed("PreconditionFailed", "the object already exists")
            context["before"] = "" if record is None else record.etag

        with RequestScope(context):
            if kind == "delete":
                await store.delete_object(where, check=check)
            else:
                await store.put_bytes(where, b"body", Draft("", {}, etag=name), check=check)
        self.acknowledged.add(name)

    async def verify(self) -> None:
        """Check the deliveries after the faults have ended.

        Raises:
            Unavailable: Some changes have not arrived, but still may.
            InvariantViolation: A change has arrived out of order or without its write.
        """
        store = self._cluster.proxies[0].store
        assert store is not None
        final: dict[str, str | None] = dict.fromkeys(KEYS)
        for key in KEYS:
            with contextlib.suppress(NotFound):
                final[key] = (
                    await store.get_object(ObjectName(ACCOUNT, CONTAINER, key))
                ).record.etag
        for consumer in CONSUMERS:
            chains = {key: self.received[consumer, key] for key in KEYS}
            for key, chain in chains.items():
                if _end_of(key, chain) != final[key]:
                    raise Unavailable("Undelivered", f"{consumer} lacks the last change of {key}")
            names = {write.name for chain in chains.values() for write in chain}
            if missing := self.acknowledged - names:
                raise Unavailable("Undelivered", f"{consumer} lacks the change of {min(missing)}")
        if await store.changes.backlogs.statuses():
            raise Unavailable("Undelivered", "a backlog remains")


def _select(
    consumer: str, _attributes: Mapping[str, str], _where: ObjectName, change: ObjectChange
) -> list[Selection]:
    context = current_context()
    after = None if change.record is None else change.record.etag
    write = Write(context["write"], context["before"] or None, after)
    return [Selection(consumer, "destination", msgspec.msgpack.encode(write))]


def _end_of(key: str, chain: Mapping[Write, int]) -> str | None:
    """Return the value at which a key's changes end, or raise if they do not form a chain."""
    value, last_sequence = None, 0
    for write, sequence in chain.items():
        # Once a tombstone has been reclaimed, only the clocks order the next sequence.
        if write.before != value or (value is not None and sequence <= last_sequence):
            raise InvariantViolation(f"changes: {write} of {key} does not follow {value}")
        value, last_sequence = write.after, sequence
    return value
