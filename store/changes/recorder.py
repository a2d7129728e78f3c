"""Recording of changes with their writes, and their forwarding from registers to backlogs.

A change leaves its register only after it is durable in its backlog. Every pending change of a
name is forwarded in one step, so each backlog receives the changes of a name in order.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import cached_property, partial
from itertools import islice
from typing import cast

from core.ballot import clock_of
from core.errors import NotFound, Refused, RingstackError, Unavailable
from objectd import wire
from store import pending_changes
from store.changes import discovery
from store.changes.backlog import Address, BacklogStatus, Change
from store.changes.backlog_store import BacklogStore
from store.changes.delivery import Delivery, Receiver
from store.cluster import Cluster, Target
from store.concurrent import map_concurrently
from store.container import container_pins
from store.container.containers import ContainerHandle, Containers
from store.container.resumable import ResumableWrites
from store.pending_changes import ChangeList, ObjectChange, PendingChange, Selection
from store.record import OBJECTS, ObjectName, ObjectRecord
from store.register.ranges import Ranges
from store.register.register_types import (
    Decide,
    MutationResult,
    NewRecord,
    Register,
    StoredRecord,
    unchanged_record,
)
from store.register.registers import Registers

log = logging.getLogger("ringstack.changes")

BATCH_NAMES = 256
CONCURRENCY = 32
QUEUED_HIGH, QUEUED_WAIT_S = 1000, 0.5  # Beyond this, a container's writes wait for one batch.
QUEUED_MAX = 20_000  # Further names are left to `recover`.
TURN_WAIT_S = 0.02  # Pause while another process forwards older changes of a name.
RECOVERY_S = 2.0

Describe = Callable[[], Sequence[ObjectChange]]
Selector = Callable[[Mapping[str, str], ObjectName, ObjectChange], Sequence[Selection]]
Labeller = Callable[[Mapping[str, str], str, ObjectRecord], ObjectRecord]


class _Queue:
    """The names of one container that await forwarding. A slow container delays only itself."""

    task: asyncio.Task[None]

    def __init__(self) -> None:
        self.names: dict[ObjectName, None] = {}
        self.batch_done = asyncio.Event()


class ChangeRecorder:
    """One process's part of the change record.

    Attributes:
        selectors: For each container attribute that subscribes a consumer, the pure function that
            selects changes. It receives all attributes of the container. Every process that
            changes clients' objects must have the selectors that apply to its changes.
        labeller: The pure function that may add attributes to a new version before the selection.
            It receives the container's attributes, the key and the version.
        receivers: The consumers for which this process delivers backlogs, by name.
        statuses: All backlogs, as of the last call of `recover`.
        unforwarded_us: The time of one change in each range in which that call found any.
    """

    def __init__(
        self, cluster: Cluster, registers: Registers, ranges: Ranges, containers: Containers
    ) -> None:
        self._cluster = cluster
        self._env = cluster.env
        self._registers = registers
        self._containers = containers
        self._writes = ResumableWrites(registers, containers)
        self.selectors: dict[str, Selector] = {}
        self.labeller: Labeller | None = None
        self.receivers: dict[str, Receiver] = {}
        self.statuses: Sequence[BacklogStatus] = ()
        self.backlogs = BacklogStore(cluster.env, registers, ranges)
        self.unforwarded_us: Sequence[int] = ()
        self._queues: dict[tuple[str, str], _Queue] = {}

    @cached_property
    def _process(self) -> int:
        return 1 + int.from_bytes(self._env.random_bytes(6), "big")

    @cached_property
    def _delivery(self) -> Delivery:
        return Delivery(self._env, self.backlogs, self._process, self.receivers)

    # -- Recording --------------------------------------------------------------------------------

    def has_consumers(self, handle: ContainerHandle, where: ObjectName) -> bool:
        """Return True if mutations of `where` must run through `record`."""
        return where.space == OBJECTS and not self.selectors.keys().isdisjoint(
            handle.record.attributes
        )

    async def record(
        self,
        handle: ContainerHandle,
        where: ObjectName,
        decide: Decide,
        describe: Describe,
        mutate: Callable[[Decide], Awaitable[MutationResult]],
    ) -> MutationResult:
        """Call `mutate` with a `decide` that also stores the changes that the consumers select.

        `describe` returns the effects of the last call of `decide`. The errors are those of
        `mutate`, and Unavailable if the name has too many pending changes.
        """
        attributes = handle.record.attributes
        container = where.account, where.container, handle.record.incarnation
        floor = handle.register(where.name.encode(), OBJECTS).floor
        may_be_pending = False
        mutation = cast("object", decide)
        if self.labeller and isinstance(mutation, pending_changes.Labelled):
            mutation.label = partial(self.labeller, attributes, where.name)

        def select_after(earlier: ChangeList | None) -> ChangeList | None:
            selections = [
                selection
                for change in describe()
                for attribute, select in self.selectors.items()
                if attribute in attributes
                for selection in select(attributes, where, change)
            ]
            if not selections:
                return None
            # A merge replaces tombstones, and with them the last sequence, by a floor.
            earlier = earlier or ChangeList(clock_of(floor) if floor else 0)
            return pending_changes.with_changes(
                earlier, container, selections, now_us=self._env.wall_us(), writer=self._process
            )

        def decide_with_changes(current: StoredRecord) -> NewRecord | None:
            nonlocal may_be_pending
            new = decide(current)
            if new is None or (changes := select_after(current.changes)) is None:
                return new
            may_be_pending = True
            return new._replace(changes=changes)

        if not self._cluster.is_format_active(pending_changes.SHARED_FORMAT):
            # During a rolling upgrade, an acknowledged write still has its changes.
            outcome = await mutate(decide)
            if (outcome.new is not None or not outcome.certain) and (changes := select_after(None)):
                await self._append({where: changes.pending})
            return outcome
        await self._let_forwarding_catch_up(where)
        try:
            return await mutate(decide_with_changes)
        except Refused as error:
            if error.code == "TooManyChanges":
                raise Unavailable(error.code, f"{error.message}; try again") from None
            raise
        finally:  # A mutation that has failed may still have taken effect.
            if may_be_pending:
                self._enqueue(where)

    async def _let_forwarding_catch_up(self, where: ObjectName) -> None:
        queue = self._queues.get(where[:2])
        if queue is not None and len(queue.names) > QUEUED_HIGH:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(queue.batch_done.wait(), QUEUED_WAIT_S)

    # -- Forwarding -------------------------------------------------------------------------------

    def _enqueue(self, where: ObjectName) -> None:
        queue = self._queues.get(where[:2])
        if queue is None:
            queue = self._queues[where[:2]] = _Queue()
            queue.task = asyncio.create_task(self._forward_queued(where[:2], queue))
        if len(queue.names) < QUEUED_MAX:
            queue.names[where] = None

    async def _forward_queued(self, container: tuple[str, str], queue: _Queue) -> None:
        container_pins.release()  # The task outlives the request that has started it.
        try:
            while queue.names:
                batch = list(islice(queue.names, BATCH_NAMES))
                for where in batch:
                    del queue.names[where]
                if not await self._forward(batch):
                    await asyncio.sleep(TURN_WAIT_S)
                queue.batch_done.set()
                queue.batch_done.clear()
        finally:
            del self._queues[container]

    async def _forward(self, batch: Sequence[ObjectName]) -> bool:
        """Forward the changes of some names, and return False if none was ready.

        After a failure, the changes stay in their registers, where `recover` finds them.
        """
        ready: dict[ObjectName, Sequence[PendingChange]] = {}

        async def read(where: ObjectName) -> None:
            with _postponing_failures():
                changes = await self._read_pending(where)
                if changes and pending_changes.may_forward(
                    changes, self._process, self._env.wall_us()
                ):
                    ready[where] = changes
                elif any(change.writer == self._process for change in changes):
                    self._enqueue(where)

        async def clear(where: ObjectName) -> None:
            with _postponing_failures():
                await self._writes.mutate(where, _clearing(ready[where]), needs_inline=True)

        await map_concurrently(batch, read, concurrency=CONCURRENCY)
        with _postponing_failures():
            await self._append({where: ready[where] for where in batch if where in ready})
            await map_concurrently(ready, clear, concurrency=CONCURRENCY)
        return bool(ready)

    async def _read_pending(self, where: ObjectName) -> Sequence[PendingChange]:
        def read(handle: ContainerHandle) -> Awaitable[StoredRecord]:
            register = handle.register(where.name.encode(), OBJECTS)
            return self._registers.read(register, inline=False)

        stored = await self._containers.with_handle(where.account, where.container, read)
        return _pending_of(stored)

    async def _append(self, changes: Mapping[ObjectName, Sequence[PendingChange]]) -> None:
        by_address: dict[Address, list[Change]] = defaultdict(list)
        for where, changes_of_name in changes.items():
            for change in changes_of_name:
                address = Address(*where[:2], change.consumer, change.destination)
                by_address[address].append(
                    Change(where.name, change.sequence, change.time_us, change.payload)
                )

        await map_concurrently(
            by_address.items(), lambda item: self.append(*item), concurrency=CONCURRENCY
        )

    async def append(self, address: Address, changes: Sequence[Change]) -> None:
        """Add changes to a backlog and start their delivery, or raise Unavailable."""
        if backlog := await self.backlogs.append(address, changes):
            self._delivery.start(backlog)

    async def forward_all(self, account: str, container: str, fenced: ContainerHandle) -> None:
        """Forward every pending change of a fenced container that is about to be deleted.

        Raises:
            Stale: A range is fenced at a later stage.
            RingstackError: A change may not be in its backlog, so the container must stay.
        """
        if not self._cluster.is_format_active(pending_changes.SHARED_FORMAT):
            return

        async def forward(range_id: bytes) -> None:
            stage = fenced.record.stage
            names = await discovery.names_in_fenced_range(self._cluster, range_id, stage)
            for start in range(0, len(names), BATCH_NAMES):
                await self._forward_fenced(account, container, fenced, names[start:][:BATCH_NAMES])

        await map_concurrently(fenced.object_ranges, forward, concurrency=CONCURRENCY)

    async def _forward_fenced(
        self, account: str, container: str, fenced: ContainerHandle, names: Sequence[bytes]
    ) -> None:
        changes: dict[ObjectName, Sequence[PendingChange]] = {}

        async def read(name: bytes) -> None:
            stored = await self._registers.read(fenced.register(name, OBJECTS), inline=False)
            changes[ObjectName(account, container, name.decode())] = _pending_of(stored)

        async def clear(where: ObjectName) -> None:
            register = fenced.register(where.name.encode(), OBJECTS)
            await self._registers.mutate(register, _clearing(changes[where]), needs_inline=True)

        await map_concurrently(names, read, concurrency=CONCURRENCY)
        await self._append(changes)
        await map_concurrently(changes, clear, concurrency=CONCURRENCY)

    # -- Recovery ---------------------------------------------------------------------------------

    async def recover_forever(self, node: str | None = None) -> None:
        """Call `recover` periodically. One process of each node must run this."""
        while True:
            try:
                await self.recover(node)
            except Exception:  # Nothing would restart this task.
                log.exception("the recovery of changes failed and will be retried")
            await asyncio.sleep(RECOVERY_S * (0.75 + 0.5 * self._env.random()))

    async def recover(self, node: str | None = None) -> None:
        """Resume due deliveries, and the forwarding of changes on the devices of `node` or all."""
        with _postponing_failures():
            self.statuses = await self.backlogs.statuses()
            for status in self.statuses:
                self._delivery.start(status)
            await self.backlogs.enforce_limits(self.statuses)
        if not self._cluster.is_format_active(pending_changes.SHARED_FORMAT):
            return
        targets = self._cluster.placement.targets
        samples: dict[bytes, ChangeList] = {}  # The changes of one name, by range ID.
        for device in self._cluster.epoch.devices:
            if node in {None, device.node}:
                with _postponing_failures():
                    await self._recover_device(targets[device.id], samples)
        self.unforwarded_us = [changes.pending[0].time_us for changes in samples.values()]

    async def _recover_device(self, target: Target, samples: dict[bytes, ChangeList]) -> None:
        cursor = b""
        while True:
            rows, cursor = await discovery.rows_of_device(target, cursor)
            for row in rows:
                if row.stage == wire.RETIRED_STAGE:
                    continue
                changes = samples.get(row.range_id) or await discovery.changes_on_device(
                    target, row
                )
                if changes is not None and changes.container is not None:
                    samples[row.range_id] = changes
                    with _postponing_failures():
                        await self._recover_row(changes.container, row)
            if not cursor:
                return

    async def _recover_row(
        self, container: pending_changes.Container, row: wire.ExpiredRow
    ) -> None:
        """Queue a name. Its current shard decides, because `row` may be a copy from a split."""
        account, name, incarnation = container
        for read in (self._containers.cached, self._containers.read):
            with contextlib.suppress(NotFound):
                if (await read(account, name)).record.incarnation == incarnation:
                    self._enqueue(ObjectName(account, name, row.name.decode()))
                    return
        # The container's deletion has forwarded every change that took effect.
        await self._registers.mutate(
            Register(row.range_id, row.name, row.stage),
            lambda current: _clearing(_pending_of(current))(current),
            needs_inline=True,
        )

    async def flush(self, timeout_s: float) -> None:
        """Wait until this process has no forwarding and no delivery in progress, or a timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while tasks := [
                    *(queue.task for queue in self._queues.values()),
                    *self._delivery.tasks.values(),
                ]:
                    await asyncio.wait(tasks)


def _pending_of(stored: StoredRecord) -> Sequence[PendingChange]:
    return stored.changes.pending if stored.changes else ()


def _clearing(forwarded: Collection[PendingChange]) -> Decide:
    """Return the mutation that removes forwarded changes from their register."""
    known = frozenset(forwarded)

    def decide(current: StoredRecord) -> NewRecord | None:
        if current.changes is None or known.isdisjoint(current.changes.pending):
            return None
        rest = pending_changes.without_changes(current.changes, known)
        return unchanged_record(current)._replace(changes=rest, frees_space=True)

    return decide


@contextlib.contextmanager
def _postponing_failures() -> Iterator[None]:
    try:
        yield
    except RingstackError as error:
        log.info("the forwarding of changes is postponed: %s", error.message)
