"""The messages of one queue, indexed for receiving, counting and expiry. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from sortedcontainers import SortedList

from ringstack.services.queues.engine.records import Message


class Counts(NamedTuple):
    """The numbers of messages that are visible, held by a receiver, and still delayed."""

    visible: int
    in_flight: int
    delayed: int


class MessageIndex:
    """The messages of one queue, in which every operation takes logarithmic time.

    The index has its own time, which `advance` moves forward. A message is visible if its
    `visible_ms` is not after that time.

    Attributes:
        size_bytes: The total size of the payloads.
        bytes_by_entry: The size of this queue's payloads in each log entry that holds any.
    """

    def __init__(self, *, fifo: bool) -> None:
        self.fifo = fifo
        self.by_sequence: dict[int, Message] = {}
        self.size_bytes = 0
        self.bytes_by_entry: Counter[int] = Counter()
        self._now_ms = 0
        self._in_flight = 0
        self._order = SortedList()  # Of sequences.
        self._invisible = SortedList()  # Of (visible_ms, sequence).
        self._expiring = SortedList()  # Of (expires_ms, sequence).
        # The sequences at which a receive may start: every visible message of a standard queue, or
        # the first message of every FIFO group, if that message is visible.
        self._available = SortedList()
        self._group_members = SortedList()  # Of (group, sequence).
        self._available_by_group: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self.by_sequence)

    @property
    def counts(self) -> Counts:
        """The numbers of messages at the index's time."""
        invisible = len(self._invisible)
        return Counts(len(self) - invisible, self._in_flight, invisible - self._in_flight)

    @property
    def has_available(self) -> bool:
        """True if a receive would find a message at the index's time."""
        return bool(self._available)

    @property
    def next_visible_ms(self) -> int | None:
        """The earliest time at which an invisible message becomes visible."""
        return self._invisible[0][0] if self._invisible else None

    def set(self, sequence: int, message: Message | None) -> Message | None:
        """Add, replace or delete a message, and return the previous one."""
        previous = self.by_sequence.pop(sequence, None)
        if previous is not None:
            self._unlink(previous)
        if message is not None:
            self.by_sequence[sequence] = message
            self._link(message)
        if previous is None and message is not None:
            self._order.add(sequence)
        elif previous is not None and message is None:
            self._order.remove(sequence)
        if self.fifo:
            for group in {version.group for version in (previous, message) if version is not None}:
                self._update_group(group)
        return previous

    def load(self, messages: Sequence[Message], now_ms: int) -> None:
        """Fill an empty index. This is several times faster than calling `set` for each message."""
        assert not self.by_sequence
        self._now_ms = now_ms
        self.by_sequence = {message.sequence: message for message in messages}
        self._order.update(self.by_sequence)
        for message in messages:
            self.bytes_by_entry[message.entry] += message.size
            if message.visible_ms > now_ms:
                self._count_in_flight(message, 1)
        self.size_bytes = self.bytes_by_entry.total()
        self._expiring.update((m.expires_ms, m.sequence) for m in messages if m.expires_ms)
        self._invisible.update(
            (m.visible_ms, m.sequence) for m in messages if m.visible_ms > now_ms
        )
        if not self.fifo:
            self._available.update(m.sequence for m in messages if m.visible_ms <= now_ms)
            return
        self._group_members.update((message.group, message.sequence) for message in messages)
        for group in dict.fromkeys(message.group for message in messages):
            self._update_group(group)

    def advance(self, now_ms: int) -> None:
        """Make the messages visible whose delay or visibility timeout has ended."""
        self._now_ms = max(self._now_ms, now_ms)
        while self._invisible and self._invisible[0][0] <= self._now_ms:
            message = self.by_sequence[self._invisible.pop(0)[1]]
            self._count_in_flight(message, -1)
            if self.fifo:
                self._update_group(message.group)
            else:
                self._available.add(message.sequence)

    def in_order(self, after: int = 0, *, reverse: bool = False) -> Iterator[Message]:
        """Yield the messages whose sequence exceeds `after`, while the index is unchanged."""
        for sequence in self._order.irange(after + 1, reverse=reverse):
            yield self.by_sequence[sequence]

    def by_own_expiry(self) -> Iterator[Message]:
        """Yield the messages that have their own lifetime, the earliest expiry first."""
        for _, sequence in self._expiring:
            yield self.by_sequence[sequence]

    def receivable(self) -> Iterator[Message]:
        """Yield the messages that one receive may return, in order.

        A FIFO queue yields as many messages of one group as possible before the next group. It
        stops at a message of the group that is delayed or in flight.
        """
        for sequence in self._available:
            first = self.by_sequence[sequence]
            if not self.fifo:
                yield first
                continue
            for group, member in self._group_members.irange((first.group, sequence)):
                message = self.by_sequence[member]
                if group != first.group or message.visible_ms > self._now_ms:
                    break
                yield message

    def _link(self, message: Message) -> None:
        self.size_bytes += message.size
        self.bytes_by_entry[message.entry] += message.size
        if message.expires_ms:
            self._expiring.add((message.expires_ms, message.sequence))
        if self.fifo:
            self._group_members.add((message.group, message.sequence))
        if message.visible_ms > self._now_ms:
            self._invisible.add((message.visible_ms, message.sequence))
            self._count_in_flight(message, 1)
        elif not self.fifo:
            self._available.add(message.sequence)

    def _unlink(self, message: Message) -> None:
        self.size_bytes -= message.size
        self.bytes_by_entry[message.entry] -= message.size
        if not self.bytes_by_entry[message.entry]:
            del self.bytes_by_entry[message.entry]
        if message.expires_ms:
            self._expiring.remove((message.expires_ms, message.sequence))
        if self.fifo:
            self._group_members.remove((message.group, message.sequence))
        if message.visible_ms > self._now_ms:
            self._invisible.remove((message.visible_ms, message.sequence))
            self._count_in_flight(message, -1)
        elif not self.fifo:
            self._available.remove(message.sequence)

    def _count_in_flight(self, invisible: Message, change: int) -> None:
        if invisible.hold:  # Otherwise the message is delayed.
            self._in_flight += change

    def _next_of_group(self, group: str) -> int | None:
        """Return the sequence of a group's first message, unless it is delayed or in flight."""
        first_group, first = next(self._group_members.irange((group, 0)), (None, 0))
        is_visible = first_group == group and self.by_sequence[first].visible_ms <= self._now_ms
        return first if is_visible else None

    def _update_group(self, group: str) -> None:
        if group in self._available_by_group:
            self._available.remove(self._available_by_group.pop(group))
        if (sequence := self._next_of_group(group)) is not None:
            self._available_by_group[group] = sequence
            self._available.add(sequence)
