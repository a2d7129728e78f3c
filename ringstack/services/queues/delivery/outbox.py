"""Operations that lease the messages of an outbox and record the results of deliveries. Pure.

A delivery holds its message as a receiver does. After a crash, the message becomes visible again
at the end of the lease, so each message is delivered at least once.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from ringstack.services.queues.engine import messages, subscriptions
from ringstack.services.queues.engine.records import Message, Queue, Subscription, Topic
from ringstack.services.queues.engine.transaction import Transaction

LEASE_S = 30


class Delivery(NamedTuple):
    """A leased message, with its subscription and source at the time of the lease.

    `subscribers` is the number of the source's subscriptions.
    """

    message: Message
    subscription: Subscription
    source: Queue | Topic
    subscribers: int


class Backlog(NamedTuple):
    """The number of messages that are due, or else the time until the next one is."""

    subscription: Subscription
    source: Queue | Topic
    visible: int
    wait_s: float


def backlog(transaction: Transaction, outbox_name: str) -> Backlog | None:
    """Return the state of an outbox, or None if it is empty or its subscription has ended."""
    state = transaction.state
    outbox = state.queues.get(outbox_name)
    subscription = None if outbox is None else subscriptions.owner_of(transaction, outbox)
    if subscription is None or not (index := transaction.index(outbox_name)):
        return None
    kind, _, name = subscription.source.partition(":")
    source = state.topics.get(name) if kind == "topic" else state.queues.get(name)
    assert source is not None
    if index.has_available:
        # One message at a time keeps the order of a FIFO group when a delivery fails.
        return Backlog(subscription, source, 1 if index.fifo else index.counts.visible, 0)
    assert index.next_visible_ms is not None
    return Backlog(subscription, source, 0, (index.next_visible_ms - transaction.now_ms) / 1000)


def lease(transaction: Transaction, outbox_name: str, limit: int) -> list[Delivery]:
    """Lease up to `limit` messages that are due."""
    if (due := backlog(transaction, outbox_name)) is None:
        return []
    subscribers = transaction.state.subscriptions.count(f"{due.subscription.source}/")
    outbox = subscriptions.outbox_of(transaction, due.subscription)
    return [
        Delivery(received.message, due.subscription, due.source, subscribers)
        for received in messages.receive(transaction, outbox, limit, LEASE_S)
    ]


def remove(transaction: Transaction, delivery: Delivery) -> bool:
    """Delete a delivery's message. Return False if it was deleted or leased again meanwhile."""
    message = _leased(transaction, delivery)
    if message is not None:
        transaction.remove_message(message)
    return message is not None


def postpone(transaction: Transaction, delivery: Delivery, delay_s: float) -> None:
    """Schedule the next attempt of a delivery. Its FIFO group stays blocked until then."""
    if (message := _leased(transaction, delivery)) is not None:
        visible_ms = transaction.now_ms + round(delay_s * 1000)
        transaction.put_message(replace(message, visible_ms=visible_ms))


def _leased(transaction: Transaction, delivery: Delivery) -> Message | None:
    index = transaction.state.indexes.get(delivery.message.queue)
    message = None if index is None else index.by_sequence.get(delivery.message.sequence)
    return message if message is not None and message.hold == delivery.message.hold else None
