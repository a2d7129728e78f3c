"""A project's log on the ring, and this process's copy of the state that it describes.

The log is a `store.shared_log` whose manifest is a checkpoint of the state.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from core.env import Env
from core.errors import Corrupt, UnknownOutcome
from core.jump_safe_clock import JUMP_CONFIRM_S, JumpSafeClock
from core.rpc import queue_wire
from core.settings.queue import QueueSettings
from ringstack.services.queues.engine.records import Entry
from ringstack.services.queues.engine.state import ProjectState
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.storage import codec
from ringstack.services.queues.storage.payload_cache import PayloadCache, Payloads
from store.log_objects import Objects
from store.master_keys import MasterKeys
from store.shared_log import AppendResult, SharedLog, entry_name, entry_number

ACCOUNT = queue_wire.ACCOUNT
SECRET_BYTES = 32
# The speed of a project's time while the local clock is behind the log. Timeouts keep running, and
# the clock catches up eventually.
SLOW_CLOCK_RATE = 0.9


class Backend(NamedTuple):
    """The resources that all projects of a process share. `objects` stores in ACCOUNT."""

    env: Env
    objects: Objects
    masters: MasterKeys
    settings: QueueSettings
    clock: JumpSafeClock
    cache: PayloadCache
    started_s: float  # The monotonic time of the start of the process.

    @property
    def is_clock_confirmed(self) -> bool:
        """False shortly after the start, because the node may have booted with a wrong clock."""
        return asyncio.get_running_loop().time() - self.started_s >= JUMP_CONFIRM_S


class LogPosition(NamedTuple):
    """Totals of the entries that this process has applied, to measure the growth of the log."""

    entries: int = 0
    changes: int = 0
    payload_bytes: int = 0


class ProjectLog:
    """A project's log and state.

    Hold `lock` to call `catch_up`, `begin` or `commit`. While another task holds the lock, `state`
    may contain changes that are not committed.

    Attributes:
        covered: The number of the last entry that the newest known checkpoint covers.
        applied: The totals of all entries that this process has applied.
        damage: The reason why the last catch-up found the log damaged, or an empty string.
        unreadable: The entries whose payloads were damaged or missing at their last read.
    """

    def __init__(self, backend: Backend, project_id: str) -> None:
        self.backend = backend
        self.project_id = project_id
        self.lock = asyncio.Lock()
        self.state = ProjectState(backend.env.random_bytes(SECRET_BYTES))
        self.covered = 0
        self.applied = LogPosition()
        self.damage = ""
        self.unreadable: set[int] = set()
        self.codec = codec.Codec(backend.env, backend.masters, project_id)
        self.shared: SharedLog[Entry] = SharedLog(backend.objects, project_id, self)
        self._anchor = 0, 0.0  # A project time in ms, and the monotonic time at which it held.
        self._reads: dict[int, asyncio.Task[Payloads]] = {}

    @property
    def last(self) -> int:
        """The number of the last entry that `state` reflects."""
        return self.state.last

    def now_ms(self) -> int:
        """Return the project's time, which ignores a brief clock jump and a step back."""
        steady_s = asyncio.get_running_loop().time()
        wall_ms = self.backend.clock.read_us(self.backend.env.wall_us(), steady_s) // 1000
        anchor_ms, anchor_s = self._anchor
        floor_ms = anchor_ms + int((steady_s - anchor_s) * 1000 * SLOW_CLOCK_RATE)
        now_ms = max(wall_ms, self.state.time_ms)
        if anchor_ms and now_ms <= floor_ms:
            return floor_ms
        self._anchor = now_ms, steady_s
        return now_ms

    async def catch_up(self) -> None:
        """Apply every entry that any process committed before this call."""
        try:
            await self.shared.catch_up()
        except Corrupt as error:
            self.damage = error.message
            raise
        self.damage = ""

    def unreadable_in_use(self) -> set[int]:
        """Return the entries in `unreadable` to which messages still refer, and forget the rest."""
        indexes = self.state.indexes.values()
        self.unreadable = {
            n for n in self.unreadable if any(n in i.bytes_by_entry for i in indexes)
        }
        return set(self.unreadable)

    def begin(self) -> Transaction:
        """Start a transaction. If it has changes, the caller must commit it or roll it back."""
        wall_ms, now_ms = self.backend.env.wall_us() // 1000, self.now_ms()
        lead_s = (now_ms - max(wall_ms, self.state.time_ms)) / 1000
        if lead_s > JUMP_CONFIRM_S and not self.backend.is_clock_confirmed:
            # The clock was wrong at the start, and no entry has recorded that time.
            self._anchor = 0, 0.0
            self.state.rewind_indexes()
            now_ms = self.now_ms()
        return Transaction(self.state, now_ms, self.backend.settings, max(wall_ms - now_ms, 0))

    async def commit(self, transaction: Transaction) -> Entry | None:
        """Store a transaction on a majority of replicas, and return its entry.

        If another process has written the next entry, roll the transaction back and return None.
        The caller must then catch up and decide again.

        Raises:
            Unavailable: The transaction is rolled back here, but its entry may have been stored.
        """
        number, result = transaction.number, None
        try:
            entry = transaction.entry()
            body = self.codec.encode_entry(number, entry)
            if not self.shared.tag:
                await self.shared.create(codec.EMPTY_CHECKPOINT)
            result = await self.shared.append(number, body)
        finally:
            if result is not AppendResult.WRITTEN:
                transaction.roll_back()
        if result is AppendResult.TAKEN:
            return None
        if result is AppendResult.COVERED:
            raise UnknownOutcome(
                "Overtaken", "Another node took over the project's queues. Retry the request."
            )
        self.state.mark_applied(number, entry)
        self._count(number, entry)
        return entry

    async def payloads(self, number: int) -> Payloads:
        """Return the payloads of an entry by digest, or none if the entry has been deleted."""
        cached = self.backend.cache.get(self.project_id, number)
        if cached is not None:
            return cached
        if number not in self._reads:  # Concurrent receivers usually need the same entry.
            read = self._reads[number] = asyncio.create_task(self._read_payloads(number))
            read.add_done_callback(lambda _: self._finish_read(number))
        return await asyncio.shield(self._reads[number])

    def _finish_read(self, number: int) -> None:
        read = self._reads.pop(number)
        if not read.cancelled() and read.exception() is None:
            self.backend.cache.put(self.project_id, number, read.result())

    async def _read_payloads(self, number: int) -> Payloads:
        try:
            if (body := await self.shared.read(entry_name(number))) is None:
                return {}
            payloads = self.codec.decode_entry(number, body).payloads
        except Corrupt:
            self.unreadable.add(number)
            raise
        self.unreadable.discard(number)
        return payloads

    def _count(self, number: int, entry: Entry) -> None:
        self.backend.cache.put(self.project_id, number, entry.payloads)
        changes = 1 + len(entry.messages) + len(entry.removed) + len(entry.queues)
        self.applied = LogPosition(
            self.applied.entries + 1,
            self.applied.changes + changes,
            self.applied.payload_bytes + self.state.payload_bytes.get(number, 0),
        )

    # -- The `Replica` protocol of the shared log -------------------------------------------------

    def decode_entry(self, name: str, body: bytes) -> Entry:
        return self.codec.decode_entry(entry_number(name), body)

    def replace_damaged(self, error: Corrupt) -> Entry:
        """Raise the error, because skipping an entry would silently lose acknowledged messages."""
        raise error

    def apply(self, entry: Entry) -> None:
        number = self.last + 1
        self.state.apply(number, entry)
        self._count(number, entry)

    def adopt_manifest(self, body: bytes) -> None:
        covered = codec.number_of(body)
        if covered > self.last:
            state = ProjectState(b"")
            state.load_checkpoint(covered, self.codec.decode_checkpoint(body))
            self.state = state
        self.covered = covered
