"""The reconstruction of a project's state from a log that lacks some entries. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from core.rpc.queue_damage import Loss
from ringstack.services.queues.engine.records import HIDDEN_PREFIX, Entry, Message, Queue
from ringstack.services.queues.engine.state import ProjectState

# The lost entries may have allocated numbers. Reusing one would validate an old receipt handle.
SEQUENCE_GAP = 2**32


def messages_in(state: ProjectState, numbers: Collection[int]) -> Iterator[Message]:
    """Yield the messages whose payloads are in the given entries, while the state is unchanged."""
    for index in state.indexes.values():
        if any(number in index.bytes_by_entry for number in numbers):
            yield from (item for item in index.by_sequence.values() if item.entry in numbers)


class Salvage:
    """A replay that skips entries. It starts at `state`, and records the skipped data in `loss`."""

    def __init__(self, state: ProjectState, loss: Loss) -> None:
        self._state = state
        self._loss = loss
        self._is_in_gap = False

    def skip(self, count: int) -> None:
        """Record that the next `count` entries are lost."""
        if count:
            if not self._loss.entries:
                self._loss.since_ms = self._state.time_ms
            self._loss.entries += count
            self._loss.until_ms, self._is_in_gap = 0, True

    def apply(self, number: int, entry: Entry) -> None:
        """Apply an entry that may refer to queues which only a lost entry has created."""
        state = self._state
        if self._is_in_gap:
            self._loss.until_ms, self._is_in_gap = entry.time_ms, False
        used = {message.queue for message in entry.messages} | {name for name, _ in entry.removed}
        missing = {name for name in used - entry.queues.keys() if state.queues.get(name) is None}
        outboxes = {name for name in missing if name.startswith(HIDDEN_PREFIX)}
        self._loss.reset_queues += sorted(missing - outboxes)
        queues = entry.queues | {
            name: Queue(name, entry.time_ms, entry.time_ms, fifo=name.endswith(".fifo"))
            for name in missing - outboxes
        }
        unindexed = [
            name
            for name, queue in queues.items()
            if queue and (name not in state.indexes or state.indexes[name].fifo != queue.fifo)
        ]
        completed = replace(
            entry,
            queues=queues,
            purged=[*entry.purged, *unindexed],
            messages=[message for message in entry.messages if message.queue not in outboxes],
            removed=[key for key in entry.removed if key[0] not in outboxes],
        )
        state.apply(number, completed)

    def finish(self) -> None:
        """Delete the records that refer to lost ones."""
        state = self._state
        self._delete_incomplete_subscriptions()
        for key, task in state.move_tasks.copy().items():
            if state.queues.get(task.queue) is None:
                state.move_tasks.set(key, None)
        lost = list(messages_in(state, state.live_bytes_by_entry().keys() - state.payload_bytes))
        self._loss.messages = dict(Counter(message.queue for message in lost))
        for message in lost:
            state.set_message(message.queue, message.sequence, None)
        state.sequence += SEQUENCE_GAP

    def _delete_incomplete_subscriptions(self) -> None:
        state, outboxes = self._state, set()
        for key, subscription in list(state.subscriptions.items()):
            kind, _, name = subscription.source.partition(":")
            source = state.topics.get(name) if kind == "topic" else state.queues.get(name)
            if source is not None and state.queues.get(HIDDEN_PREFIX + subscription.id):
                outboxes.add(HIDDEN_PREFIX + subscription.id)
            else:
                state.subscriptions.set(key, None)
                self._loss.subscriptions.append(subscription.source)
        for name, _ in list(state.queues.items(HIDDEN_PREFIX)):
            if name not in outboxes:
                state.queues.set(name, None)
                state.set_index(name, None)
