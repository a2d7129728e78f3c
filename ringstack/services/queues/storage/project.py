"""The loop that runs a project's operations and commits them in groups.

All operations that arrive while one log entry is being written share the next transaction. No
caller gets a result, not even an error, before that transaction is committed. A transaction without
changes writes nothing, and instead checks that no other process has appended to the log. Operations
are therefore linearizable, however many processes serve the project.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import Any, TypeVar

from core.errors import Corrupt, RingstackError, Unavailable, copy_error
from core.observability.request_scope import mark_long_poll
from ringstack.services.queues.engine.payload import Payload, decode_payload
from ringstack.services.queues.engine.records import Entry, Message
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.storage.project_log import Backend, ProjectLog
from store.concurrent import map_concurrently

log = logging.getLogger("ringstack.queue")

T = TypeVar("T")
Operation = Callable[[Transaction], T]

ATTEMPTS_MAX = 20  # Per transaction, while other processes keep winning the next entry.
BACKOFF_S = 0.005  # The longest pause after the first lost entry. It grows with each attempt.
STALE_AFTER_S = 1.0  # A long poll notices another process's entry after at most this time.
CONCURRENT_READS = 4
# After this much CPU time, a transaction takes no further operation. The project then pauses for as
# long as it has computed, so that other projects get at least half of the daemon's time.
TIME_SLICE_S = 0.02
# Reads above this size are paced, which bounds the memory that a project's responses take at once.
PACED_READ_BYTES = 256 * 1024
READ_BYTES_PER_S = 128 * 1024 * 1024


class _Request:
    """An operation that waits for its turn. A long poll also has a queue and a deadline."""

    def __init__(self, operation: Operation[Any], queue_name: str = "", wait_s: float = 0) -> None:
        loop = asyncio.get_running_loop()
        self.operation = operation
        self.queue_name = queue_name
        self.deadline_s = loop.time() + wait_s
        self.future: asyncio.Future[Any] = loop.create_future()
        self.result: Any = None
        self.empty_result: Any = None  # The result of a long poll that reaches its deadline.
        self.error: Exception | None = None

    @property
    def is_empty_poll(self) -> bool:
        return bool(self.queue_name) and self.error is None and not self.result

    def run(self, transaction: Transaction) -> None:
        self.result = self.error = None
        try:
            with transaction.savepoint():
                self.result = self.operation(transaction)
        except Exception as error:  # The caller gets the error after the commit.
            self.error = error

    def finish(self) -> None:
        if self.future.done():
            return
        if self.error is None:
            self.future.set_result(self.result)
        else:
            self.future.set_exception(self.error)


class Project:
    """One project's queues, topics and subscriptions in this process.

    `on_commit` is called with each entry that this process has committed.

    Attributes:
        used_s: The monotonic time of the last operation.
    """

    def __init__(
        self,
        backend: Backend,
        project_id: str,
        on_commit: Callable[[Project, Entry], None] | None = None,
    ) -> None:
        self.id = project_id
        self.log = ProjectLog(backend, project_id)
        self.used_s = asyncio.get_running_loop().time()
        self._on_commit = on_commit
        self._pending: deque[_Request] = deque()
        self._polls: dict[str, deque[_Request]] = {}  # By queue name, oldest first.
        self._wakeup = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._synced_s: float | None = None  # When the state was last known to be current.
        self._pause_s = 0.0  # The CPU time of transactions that have exceeded their time slice.
        self._next_read_s = 0.0  # The earliest start of the next paced read.

    @property
    def is_idle(self) -> bool:
        """True if no operation is in progress."""
        return self._task is None

    async def run(self, operation: Operation[T]) -> T:
        """Run an operation atomically, and return its result once its changes are durable.

        If the operation raises, its changes are rolled back and the error is raised here.

        Raises:
            Unavailable: The log cannot be read or written. The operation may have taken effect.
            Corrupt: The log is damaged.
        """
        result: T = await self._submit(_Request(operation))
        return result

    async def poll(self, operation: Operation[T], queue_name: str, wait_s: float) -> T:
        """Run an operation like `run`, and repeat it while its result is falsy, for up to `wait_s`.

        The operation is repeated when the queue has a message to receive, or has been deleted.
        It shares the transaction of the send that wakes it. A cancelled poll is not repeated.
        """
        if wait_s:
            mark_long_poll()
        result: T = await self._submit(_Request(operation, queue_name if wait_s else "", wait_s))
        return result

    async def payloads(self, messages: Sequence[Message]) -> list[Payload | None]:
        """Return the payloads of messages that an operation has just returned.

        A payload is None if its message has been deleted meanwhile, or if it is lost or damaged.
        Damage may be temporary, so the later messages of the same FIFO group are withheld too.

        Raises:
            Unavailable: The log cannot be read.
        """
        await self._pace(sum(message.size for message in messages))
        cache = self.log.backend.cache
        damaged: list[Message] = []

        async def read(message: Message) -> Payload | None:
            try:
                return await self._payload(message)
            except Corrupt as error:  # The other messages of a receive can still be delivered.
                log.error("entry %d of project %s is damaged: %s", message.entry, self.id, error)
                damaged.append(message)
                return None

        if all(cache.get(self.id, message.entry) for message in messages):
            payloads = [await read(message) for message in messages]
        else:
            payloads = await map_concurrently(messages, read, concurrency=CONCURRENT_READS)
        return [
            None if any(self._must_follow(message, other) for other in damaged) else payload
            for message, payload in zip(messages, payloads, strict=True)
        ]

    def finish_polls(self) -> None:
        """End the waiting long polls with their empty results, as before a shutdown."""
        for polls in self._polls.values():
            for poll in polls:
                poll.deadline_s = 0
        self._wakeup.set()

    def close(self) -> None:
        """Stop the loop. Operations in progress fail with Unavailable."""
        if self._task is not None:
            self._task.cancel()

    async def _pace(self, size_bytes: int) -> None:
        if size_bytes > PACED_READ_BYTES:
            now_s = asyncio.get_running_loop().time()
            start_s = max(now_s, self._next_read_s)
            self._next_read_s = start_s + size_bytes / READ_BYTES_PER_S
            await asyncio.sleep(start_s - now_s)

    def _must_follow(self, message: Message, other: Message) -> bool:
        index = self.log.state.indexes.get(message.queue)
        same_group = (message.queue, message.group) == (other.queue, other.group)
        return index is not None and index.fifo and same_group and message.sequence > other.sequence

    async def _payload(self, message: Message) -> Payload | None:
        def current_version(transaction: Transaction) -> Message | None:
            index = transaction.state.indexes.get(message.queue)
            return None if index is None else index.by_sequence.get(message.sequence)

        data = (await self.log.payloads(message.entry)).get(message.digest)
        if data is not None:
            return decode_payload(data)
        current = await self.run(current_version)
        if current is not None and current.entry != message.entry:
            return await self._payload(current)  # Compaction has moved the payload.
        if current is not None:
            self.log.unreadable.add(message.entry)
            log.error("entry %d of project %s is lost with its messages", message.entry, self.id)
        return None

    def _submit(self, request: _Request) -> asyncio.Future[Any]:
        self.used_s = asyncio.get_running_loop().time()
        self._pending.append(request)
        self._wakeup.set()
        if self._task is None:
            self._task = asyncio.create_task(self._serve())
        return request.future

    async def _serve(self) -> None:
        requests: list[_Request] = []
        try:
            while self._pending or self._polls:
                self._wakeup.clear()
                requests, self._pending = list(self._pending), deque()
                async with self.log.lock:
                    has_more = await self._run_round(requests)
                if self._pause_s:
                    await asyncio.sleep(self._pause_s)
                    self._pause_s = 0
                self._expire_polls()
                if self._polls and not self._pending and not has_more:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(self._idle_s()):
                            await self._wakeup.wait()
        finally:
            self._task = None
            polls = [poll for waiting in self._polls.values() for poll in waiting]
            stopping = Unavailable("Stopping", "The queue service is stopping. Retry the request.")
            _fail([*requests, *self._pending, *polls], stopping)
            self._pending.clear()
            self._polls.clear()

    async def _run_round(self, requests: list[_Request]) -> bool:
        """Commit one transaction and finish its requests. Return True if another one is due."""
        woken: list[_Request] = []
        try:
            count, entry = await self._commit(requests, woken)
        except RingstackError as error:
            log.warning("a transaction of project %s failed: %s", self.id, error.message)
            self._synced_s = None
            _fail([*requests, *woken], error)
            return False
        self._pending.extendleft(reversed(requests[count:]))
        for request in requests[:count]:
            if request.is_empty_poll:
                request.empty_result = request.result
                self._polls.setdefault(request.queue_name, deque()).append(request)
            else:
                request.finish()
        for poll in woken:
            if not poll.is_empty_poll:
                poll.finish()
        if entry is not None and self._on_commit is not None:
            self._on_commit(self, entry)
        now_ms = self.log.now_ms()
        return entry is not None and any(self._should_wake(name, now_ms) for name in self._polls)

    async def _commit(
        self, requests: list[_Request], woken: list[_Request]
    ) -> tuple[int, Entry | None]:
        """Return how many of the requests were committed, and their entry if there is one.

        `woken` is filled with the long polls that took part.
        """
        loop = asyncio.get_running_loop()
        is_current = self._synced_s is None or loop.time() - self._synced_s >= STALE_AFTER_S
        if is_current:
            await self._catch_up()
        for attempt in range(ATTEMPTS_MAX):
            transaction = self.log.begin()
            count = self._decide(transaction, requests, woken)
            if transaction.has_changes:
                if (entry := await self.log.commit(transaction)) is not None:
                    self._synced_s = loop.time()
                    return count, entry
                await asyncio.sleep(self.log.backend.env.random() * BACKOFF_S * attempt)
                await self._catch_up()
            elif is_current or not (requests or woken) or not await self._catch_up():
                return count, None
            is_current = True
        raise Unavailable(
            "Contention", "Several nodes are changing the project's queues. Retry the request."
        )

    async def _catch_up(self) -> bool:
        """Catch up with the log, and return True if another process had appended to it."""
        last, started_s = self.log.last, asyncio.get_running_loop().time()
        await self.log.catch_up()
        self._synced_s = started_s
        return self.log.last != last

    def _decide(
        self, transaction: Transaction, requests: list[_Request], woken: list[_Request]
    ) -> int:
        """Run requests until the transaction is full, and return their number."""
        for poll in woken:  # They took part in an attempt that was not committed.
            poll.result, poll.error = poll.empty_result, None
        woken.clear()
        cpu_s = self.log.backend.env.cpu_s
        count, started_s = 0, cpu_s()
        for request in requests:
            if transaction.is_full or (count and cpu_s() - started_s >= TIME_SLICE_S):
                break
            count += 1
            if not request.future.done():
                request.run(transaction)
        self._wake_polls(transaction, woken)
        if (used_s := cpu_s() - started_s) >= TIME_SLICE_S:
            self._pause_s += used_s
        return count

    def _wake_polls(self, transaction: Transaction, woken: list[_Request]) -> None:
        cpu_s = self.log.backend.env.cpu_s
        end_s = cpu_s() + TIME_SLICE_S
        for queue_name, polls in self._polls.items():
            for poll in polls:
                if not self._should_wake(queue_name, transaction.now_ms):
                    break
                if poll.future.done():
                    continue
                poll.run(transaction)
                woken.append(poll)
                if cpu_s() >= end_s:
                    return
                if poll.is_empty_poll:
                    break

    def _should_wake(self, queue_name: str, now_ms: int) -> bool:
        index = self.log.state.indexes.get(queue_name)
        if index is None:
            return True
        index.advance(now_ms)
        return index.has_available

    def _expire_polls(self) -> None:
        now_s = asyncio.get_running_loop().time()
        for queue_name, polls in list(self._polls.items()):
            for poll in polls:
                if poll.deadline_s <= now_s:
                    poll.finish()
            if waiting := deque(poll for poll in polls if not poll.future.done()):
                self._polls[queue_name] = waiting
            else:
                del self._polls[queue_name]

    def _idle_s(self) -> float:
        """Return the time until a long poll may find a message or reaches its deadline."""
        now_s, now_ms = asyncio.get_running_loop().time(), self.log.now_ms()
        is_failing = self._synced_s is None
        delays_s = [STALE_AFTER_S]
        for queue_name, polls in self._polls.items():
            delays_s.append(min(poll.deadline_s for poll in polls) - now_s)
            index = None if is_failing else self.log.state.indexes.get(queue_name)
            if index is not None and (visible_ms := index.next_visible_ms) is not None:
                delays_s.append((visible_ms - now_ms) / 1000)
        return max(min(delays_s), 0.001)


def _fail(requests: Collection[_Request], error: RingstackError) -> None:
    for request in requests:
        request.error = copy_error(error)
        request.finish()
