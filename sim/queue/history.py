"""The requests of the simulated queue clients, and the checks of the queue guarantees. Pure.

Times in seconds are true virtual time. Times in milliseconds are the project's time, as the daemons
report it. A label identifies a message: it is its group, a slash and its position in the group.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import combinations

from ringstack.services.queues.engine.records import Message

STANDARD, FIFO = "standard", "ordered.fifo"
DEAD_LETTER_QUEUES = {STANDARD: "dead", FIFO: "dead.fifo"}
NEVER = float("inf")
ROUNDING_S = 0.01


@dataclass
class Delivery:
    """A message that a receive returned, and the receiver's later requests for it.

    Attributes:
        receive: The number of the receive, which the messages of one response share.
        is_withheld: Whether a disk fault kept the payload from the receiver.
        missing_s: The time at which the daemon reported, without such a fault, a missing payload.
        released_s: The start of a request that deletes the message or ends its visibility timeout.
        deleted_s: The time of the response to a delete that removed the message.
        may_be_deleted: Whether a delete removed the message or has an unknown outcome.
    """

    message: Message
    message_id: str
    receive: int
    began_s: float
    ended_s: float
    is_intact: bool = True
    is_withheld: bool = False
    missing_s: float = NEVER
    released_s: float = NEVER
    deleted_s: float = NEVER
    may_be_deleted: bool = False

    @property
    def label(self) -> str:
        """The label that the sender stored with the message."""
        return self.message.client


@dataclass
class History:
    """The acknowledged sends and all deliveries.

    `clock_error_s` is the largest difference between two clocks, which may shorten a timeout.
    """

    clock_error_s: float
    acknowledged: list[str] = field(default_factory=list)
    deliveries: list[Delivery] = field(default_factory=list)
    requests: int = 0
    answered: int = 0

    def violations(self, *, is_drained: bool) -> Iterator[str]:
        """Yield the violations. A lost message is evident only after the queues were emptied."""
        by_label: dict[str, list[Delivery]] = defaultdict(list)
        for delivery in self.deliveries:
            by_label[delivery.label].append(delivery)
        for label in self.acknowledged:
            if is_drained and not any(delivery.may_be_deleted for delivery in by_label[label]):
                yield f"durable: {label} was acknowledged, and disappeared without a delete"
        for label, deliveries in by_label.items():
            yield from self._message_violations(label, deliveries)
        yield from self._order_violations(by_label)

    def _message_violations(self, label: str, deliveries: list[Delivery]) -> Iterator[str]:
        deleted_s = min((delivery.deleted_s for delivery in deliveries), default=NEVER)
        for delivery in deliveries:
            if not delivery.is_intact:
                yield f"durable: {label} was delivered with another payload"
            if delivery.missing_s < _earliest_delete_s(deliveries):
                yield f"durable: the payload of {label} was lost"
            if delivery.began_s > deleted_s:
                yield f"deleted: {label} was delivered after its deletion at {deleted_s:.3f}"
        for first, second in combinations(deliveries, 2):
            if first.message_id != second.message_id:
                yield f"once: {label} was stored as two messages"
            elif self._overlap(first, second):
                yield f"exclusive: two receivers held {label} at {second.ended_s:.3f}"

    def _order_violations(self, by_label: dict[str, list[Delivery]]) -> Iterator[str]:
        by_group: dict[str, list[Delivery]] = defaultdict(list)
        for delivery in self.deliveries:
            if delivery.message.queue == FIFO and not delivery.is_withheld:
                by_group[delivery.message.group].append(delivery)
        for group, deliveries in by_group.items():
            for position, delivery in enumerate(deliveries):
                ahead = {d.label for d in deliveries[:position] if d.receive == delivery.receive}
                for number in range(int(delivery.label.partition("/")[2])):
                    label = f"{group}/{number}"
                    if label not in ahead and not _was_removed(by_label[label], delivery):
                        yield f"ordered: {delivery.label} was delivered before {label}"

    def _overlap(self, first: Delivery, second: Delivery) -> bool:
        """Return True if each delivery certainly happened before the other one's hold ended."""

        def precedes_end(delivery: Delivery, holder: Delivery) -> bool:
            if holder.released_s <= delivery.ended_s:
                return False
            timeout_s = (holder.message.visible_ms - holder.message.received_ms) / 1000
            return (
                delivery.message.received_ms < holder.message.visible_ms
                or delivery.ended_s < holder.began_s + timeout_s - self.clock_error_s - ROUNDING_S
            )

        same_queue = first.message.queue == second.message.queue
        return same_queue and precedes_end(first, second) and precedes_end(second, first)


def _earliest_delete_s(deliveries: list[Delivery]) -> float:
    return min((d.released_s for d in deliveries if d.may_be_deleted), default=NEVER)


def _was_removed(deliveries: list[Delivery], later: Delivery) -> bool:
    """Return True if a FIFO message may have been deleted or dead-lettered before `later`.

    A FIFO dead letter gets a new sequence, from the counter that also numbers the receives.
    """
    return _earliest_delete_s(deliveries) <= later.ended_s or any(
        delivery.message.source_queue and delivery.message.sequence < later.message.hold
        for delivery in deliveries
    )
