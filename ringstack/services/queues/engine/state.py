"""The state of one project after a prefix of its log. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Generic, TypeVar

from msgspec.structs import replace
from sortedcontainers import SortedDict

from ringstack.services.queues.engine import records
from ringstack.services.queues.engine.message_index import MessageIndex

R = TypeVar("R")
_AFTER_EVERY_CHARACTER = "\U0010ffff"


class Table(Generic[R]):
    """Records in the order of their keys. `name` is the table's field in an `Entry`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._rows = SortedDict()

    def __len__(self) -> int:
        return len(self._rows)

    def get(self, key: str) -> R | None:
        """Return the record with a key, or None."""
        record: R | None = self._rows.get(key)
        return record

    def items(self, prefix: str = "", after: str = "") -> Iterator[tuple[str, R]]:
        """Yield the keys that start with `prefix` and sort after `after`, with their records.

        The table must not change meanwhile.
        """
        start = max(prefix, after + "\0") if after else prefix
        for key in self._rows.irange(start, prefix + _AFTER_EVERY_CHARACTER):
            yield key, self._rows[key]

    def values(self, prefix: str = "", after: str = "") -> Iterator[R]:
        """Yield the records of `items`."""
        return (self._rows[key] for key, _ in self.items(prefix, after))

    def count(self, prefix: str) -> int:
        """Return the number of keys that start with `prefix`."""
        end: int = self._rows.bisect_left(prefix + _AFTER_EVERY_CHARACTER)
        start: int = self._rows.bisect_left(prefix)
        return end - start

    def copy(self) -> dict[str, R]:
        """Return all records by key, in no particular order."""
        return dict(dict.items(self._rows))

    def set(self, key: str, record: R | None) -> R | None:
        """Store or delete a record, and return the previous one. Operations use a transaction."""
        previous = self.get(key)
        if record is None:
            self._rows.pop(key, None)
        else:
            self._rows[key] = record
        return previous


class ProjectState:
    """A project's records and messages. Operations change it only through a `Transaction`.

    Attributes:
        last: The number of the last log entry that the state reflects.
        time_ms: The time of that entry.
        sequence: The last number that was allocated to a message, a receive or a record.
        secret: The key of IDs and receipt handles. The first log entry makes it permanent.
        indexes: The messages of each queue, by queue name.
        payload_bytes: The size of all payloads in a log entry, including those of deleted messages.
        claims: The key is `QUEUE/ID`. Like `deduplications`, it may hold expired records.
        quotas: The project's own limits, by the name of the default in `QueueSettings`.
    """

    def __init__(self, secret: bytes) -> None:
        self.last = 0
        self.time_ms = 0
        self.sequence = 0
        self.secret = secret
        self.queues = Table[records.Queue]("queues")
        self.topics = Table[records.Topic]("topics")
        self.subscriptions = Table[records.Subscription]("subscriptions")
        self.move_tasks = Table[records.MoveTask]("move_tasks")
        self.deduplications = Table[records.Deduplication]("deduplications")
        self.claims = Table[records.Claim]("claims")
        self.quotas = Table[int]("quotas")
        self.signing_keys = Table[records.SigningKey]("signing_keys")
        self.indexes: dict[str, MessageIndex] = {}
        self.message_count = 0
        self.message_bytes = 0
        self.payload_bytes: dict[int, int] = {}
        self._tables = [table for table in vars(self).values() if isinstance(table, Table)]

    @property
    def record_count(self) -> int:
        """The number of records and messages, which determines the size of a checkpoint."""
        return self.message_count + sum(len(table) for table in self._tables)

    def set_message(
        self, queue_name: str, sequence: int, message: records.Message | None
    ) -> records.Message | None:
        """Add, replace or delete a message, and return the previous one."""
        previous = self.indexes[queue_name].set(sequence, message)
        if previous is not None:
            self.message_count -= 1
            self.message_bytes -= previous.size
        if message is not None:
            self.message_count += 1
            self.message_bytes += message.size
        return previous

    def set_index(self, queue_name: str, index: MessageIndex | None) -> MessageIndex | None:
        """Replace or delete all messages of a queue, and return the previous ones."""
        previous = self.indexes.pop(queue_name, None)
        if previous is not None:
            self.message_count -= len(previous)
            self.message_bytes -= previous.size_bytes
        if index is not None:
            self.indexes[queue_name] = index
            self.message_count += len(index)
            self.message_bytes += index.size_bytes
        return previous

    def empty_index(self, queue_name: str) -> MessageIndex | None:
        """Return a new index for a queue, or None if the queue does not exist."""
        queue = self.queues.get(queue_name)
        return None if queue is None else MessageIndex(fifo=queue.fifo)

    def rewind_indexes(self) -> None:
        """Reset the time of all indexes, after reads have advanced them with a wrong clock."""
        for queue_name, index in list(self.indexes.items()):
            self.set_index(queue_name, self.empty_index(queue_name))
            for sequence, message in index.by_sequence.items():
                self.set_message(queue_name, sequence, message)

    def apply(self, number: int, entry: records.Entry) -> None:
        """Apply the next log entry."""
        for table in self._tables:
            for key, record in getattr(entry, table.name).items():
                table.set(key, record)
        for queue_name in entry.purged:
            self.set_index(queue_name, self.empty_index(queue_name))
        for queue_name, sequence in entry.removed:
            self.set_message(queue_name, sequence, None)
        for message in entry.messages:
            self.indexes[message.queue].advance(entry.time_ms)
            self.set_message(message.queue, message.sequence, message)
        self.mark_applied(number, entry)

    def load_checkpoint(self, covered: int, checkpoint: records.Entry) -> None:
        """Fill the empty state from a checkpoint that covers the entries up to `covered`."""
        self.apply(covered, replace(checkpoint, messages=[]))
        by_queue: dict[str, list[records.Message]] = {name: [] for name in self.indexes}
        for message in checkpoint.messages:
            by_queue[message.queue].append(message)
        for name, index in self.indexes.items():
            index.load(by_queue[name], checkpoint.time_ms)
            self.message_count += len(index)
            self.message_bytes += index.size_bytes

    def mark_applied(self, number: int, entry: records.Entry) -> None:
        """Record that the state reflects an entry whose changes it already contains."""
        self.last, self.time_ms, self.sequence = number, entry.time_ms, entry.sequence
        self.secret = entry.secret or self.secret
        self.payload_bytes.update(entry.payload_bytes)
        if entry.payloads:
            self.payload_bytes[number] = sum(map(len, entry.payloads.values()))

    def live_bytes_by_entry(self) -> Counter[int]:
        """Return the size of the remaining messages in each log entry that holds any."""
        live_bytes: Counter[int] = Counter()
        for index in self.indexes.values():
            live_bytes.update(index.bytes_by_entry)
        return live_bytes

    def forget_expired(self, now_ms: int) -> None:
        """Free the memory of records that no operation can observe. This needs no log entry."""
        for table in (self.deduplications, self.claims):
            for key, record in table.copy().items():
                if record.expires_ms <= now_ms:
                    table.set(key, None)

    def checkpoint(self) -> records.Entry:
        """Return the entry that turns the empty state into this state. It has no payloads."""
        needed = self.live_bytes_by_entry()
        self.payload_bytes = {number: self.payload_bytes[number] for number in needed}
        entry = records.Entry(self.time_ms, self.sequence, self.secret, purged=list(self.indexes))
        entry.payload_bytes = dict(self.payload_bytes)
        for table in self._tables:
            setattr(entry, table.name, table.copy())
        for index in self.indexes.values():
            entry.messages.extend(index.by_sequence.values())
        return entry
