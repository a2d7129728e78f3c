"""The changes that become one log entry, and their rollback. Pure.

Changes are applied to the state at once, so that each operation sees those before it. The shell
rolls them back unless their entry is stored.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Literal, TypeVar

from core.errors import OverQuota
from core.settings.queue import QueueSettings
from ringstack.services.queues.engine.message_index import MessageIndex
from ringstack.services.queues.engine.payload import EncodedPayload
from ringstack.services.queues.engine.records import Entry, Message
from ringstack.services.queues.engine.state import ProjectState, Table

R = TypeVar("R")
Resource = Literal["queues", "topics", "subscriptions", "messages", "message_bytes"]

# A transaction accepts no further operation once it reaches one of these sizes.
PAYLOAD_BYTES_MAX = 2 * 1024 * 1024
CHANGES_MAX = 5000

# Marks an undo record for one message or for all messages of a queue. Others name their table.
_MESSAGE, _INDEX = "message", "index"


class Transaction:
    """Changes to a project's state at one point in time.

    Attributes:
        state: The state with the changes so far, for reading only.
        now_ms: The time of all changes. It is never before the time of the previous entry.
        start_ms: The start of a new lifetime. It is ahead of `now_ms` by `lag_ms`, the size of an
            unconfirmed clock jump, so that the confirmation does not end the lifetime.
        number: The number that the log entry will have.
    """

    def __init__(
        self, state: ProjectState, now_ms: int, settings: QueueSettings, lag_ms: int = 0
    ) -> None:
        assert now_ms >= state.time_ms
        self.state = state
        self.now_ms = now_ms
        self.start_ms = now_ms + lag_ms
        self.number = state.last + 1
        self._settings = settings
        self._sequence = state.sequence
        self._undo: list[tuple[Table[Any] | str, Any, Any]] = []  # Of (target, key, old value).
        self._payloads: dict[bytes, bytes] = {}
        self._payload_bytes = 0

    @property
    def has_changes(self) -> bool:
        """True if the transaction needs a log entry."""
        return bool(self._undo)

    @property
    def is_full(self) -> bool:
        """True if further operations should wait for the next transaction."""
        return self._payload_bytes >= PAYLOAD_BYTES_MAX or len(self._undo) >= CHANGES_MAX

    def next_number(self) -> int:
        """Allocate a number. It is unique in the project if the transaction has any change."""
        self._sequence += 1
        return self._sequence

    def limit(self, resource: Resource) -> int:
        """Return the project's quota of a resource, or -1 if it is unlimited."""
        own_limit = self.state.quotas.get(resource)
        default: int = getattr(self._settings, resource)
        return default if own_limit is None else own_limit

    def check_quota(self, resource: Resource, used: int, requested: int = 1) -> None:
        """Raise OverQuota if the project may not have `requested` more of a resource."""
        limit = self.limit(resource)
        if 0 <= limit < used + requested:
            raise OverQuota(resource, requested, used, limit)

    def index(self, queue_name: str) -> MessageIndex:
        """Return an existing queue's messages at the transaction's time, for reading only."""
        index = self.state.indexes[queue_name]
        index.advance(self.now_ms)
        return index

    def put(self, table: Table[R], key: str, record: R | None) -> None:
        """Store a record in a table of `state`, or delete the key if `record` is None."""
        previous = table.set(key, record)
        if previous != record:
            self._undo.append((table, key, previous))

    def remove_prefix(self, table: Table[R], prefix: str) -> None:
        """Delete the records whose keys start with `prefix`."""
        for key, _ in list(table.items(prefix)):
            self.put(table, key, None)

    def put_message(self, message: Message) -> None:
        """Add or replace a message in an existing queue."""
        key = message.queue, message.sequence
        self._undo.append((_MESSAGE, key, self.state.set_message(*key, message)))

    def remove_message(self, message: Message) -> None:
        """Delete a message."""
        key = message.queue, message.sequence
        self._undo.append((_MESSAGE, key, self.state.set_message(*key, None)))

    def reset_messages(self, queue_name: str) -> None:
        """Leave a queue without messages. Also call this after creating or deleting its record."""
        previous = self.state.set_index(queue_name, self.state.empty_index(queue_name))
        self._undo.append((_INDEX, queue_name, previous))

    def store_payload(self, payload: EncodedPayload) -> None:
        """Include a payload in the entry, provided that a message refers to it there."""
        if payload.digest not in self._payloads:
            self._payloads[payload.digest] = payload.data
            self._payload_bytes += len(payload.data)

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Roll back the changes of a block if it raises."""
        position = len(self._undo)
        try:
            yield
        except BaseException:
            self.roll_back(position)
            raise

    def roll_back(self, position: int = 0) -> None:
        """Undo all changes except the first `position` ones."""
        while len(self._undo) > position:
            target, key, previous = self._undo.pop()
            if isinstance(target, Table):
                target.set(key, previous)
            elif target == _MESSAGE:
                self.state.set_message(key[0], key[1], previous)
            else:
                self.state.set_index(key, previous)

    def entry(self) -> Entry:
        """Return the log entry that has the same effect as the transaction."""
        state = self.state
        entry = Entry(self.now_ms, self._sequence, state.secret if self.number == 1 else b"")
        for target, key in dict.fromkeys((target, key) for target, key, _ in self._undo):
            if isinstance(target, Table):
                getattr(entry, target.name)[key] = target.get(key)
            elif target == _INDEX:
                entry.purged.append(key)
            elif (index := state.indexes.get(key[0])) is not None:
                self._add_message(entry, key, index.by_sequence.get(key[1]))
        return entry

    def _add_message(self, entry: Entry, key: tuple[str, int], message: Message | None) -> None:
        if message is None:
            entry.removed.append(key)
            return
        entry.messages.append(message)
        if message.entry == self.number:
            entry.payloads[message.digest] = self._payloads[message.digest]
