"""Subscriptions, and the copies of messages that wait for delivery to them. Pure.

Each subscription has a hidden queue, its outbox, which `queues.delivery` drains. A Zaqar outbox
holds the posted payloads unchanged, so that the log stores one payload for all subscribers.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator

from msgspec.structs import replace

from ringstack.services.queues.engine import identifiers, messages, queues
from ringstack.services.queues.engine.messages import Outgoing, Sent
from ringstack.services.queues.engine.records import HIDDEN_PREFIX, Queue, Subscription
from ringstack.services.queues.engine.transaction import Transaction

OUTBOX_RETENTION_S = 4 * 86_400
# Carries `Payload.route` in a delivery over HTTP, because the endpoint may be this cloud.
ROUTE_HEADER = "X-Ringstack-Route"
HOPS_MAX = 8
COPIES_MAX = 10_000  # Of one original message, at each hop after the first.

_HOP = re.compile(r"[0-9a-f]{12}\*[1-9][0-9]{0,8}")
_TRUST_TARGET = re.compile(
    r"trust\+https?://[^/?#]+(?:/[^?#]*)?/v2/queues/([A-Za-z0-9_.-]{1,80})/messages/?"
)


def queue_source(queue_name: str) -> str:
    """Return the `source` of a queue's subscriptions."""
    return f"queue:{queue_name}"


def topic_source(topic_name: str) -> str:
    """Return the `source` of a topic's subscriptions."""
    return f"topic:{topic_name}"


def key_of(subscription: Subscription) -> str:
    """Return a subscription's key in `ProjectState.subscriptions`."""
    return f"{subscription.source}/{subscription.id}"


def is_expired(transaction: Transaction, subscription: Subscription) -> bool:
    """Return True if a subscription's lifetime has ended."""
    return 0 < subscription.expires_ms <= transaction.now_ms


def find(transaction: Transaction, source: str, subscription_id: str) -> Subscription | None:
    """Return a subscription, or None if it does not exist or has expired."""
    subscription = transaction.state.subscriptions.get(f"{source}/{subscription_id}")
    return None if subscription is None or is_expired(transaction, subscription) else subscription


def listing(transaction: Transaction, source: str, after: str = "") -> Iterator[Subscription]:
    """Yield a source's unexpired subscriptions whose IDs sort after `after`, in that order."""
    prefix = f"{source}/"
    for subscription in transaction.state.subscriptions.values(prefix, after and prefix + after):
        if not is_expired(transaction, subscription):
            yield subscription


def create(
    transaction: Transaction, subscription: Subscription, *, fifo: bool = False
) -> Subscription:
    """Create a subscription and its outbox, and return it with its ID and creation time.

    `fifo` is the type of the source.

    Raises:
        OverQuota: The project has too many subscriptions.
    """
    state = transaction.state
    expire(transaction)
    transaction.check_quota("subscriptions", len(state.subscriptions))
    identifier = identifiers.public_id(state.secret, transaction.next_number())
    created = replace(subscription, id=identifier, created_ms=transaction.now_ms)
    update(transaction, created)
    queues.create(
        transaction,
        Queue(
            HIDDEN_PREFIX + identifier,
            fifo=fifo,
            retention_s=OUTBOX_RETENTION_S,
            attributes={"source": created.source},
        ),
    )
    return created


def update(transaction: Transaction, subscription: Subscription) -> None:
    """Replace a subscription's record."""
    transaction.put(transaction.state.subscriptions, key_of(subscription), subscription)


def delete(transaction: Transaction, subscription: Subscription) -> None:
    """Delete a subscription with its undelivered messages."""
    queues.delete(transaction, outbox_of(transaction, subscription))
    transaction.put(transaction.state.subscriptions, key_of(subscription), None)


def expire(transaction: Transaction) -> None:
    """Delete the project's expired subscriptions."""
    for subscription in transaction.state.subscriptions.copy().values():
        if is_expired(transaction, subscription):
            delete(transaction, subscription)


def outbox_of(transaction: Transaction, subscription: Subscription) -> Queue:
    """Return the hidden queue of an existing subscription."""
    outbox = transaction.state.queues.get(HIDDEN_PREFIX + subscription.id)
    assert outbox is not None
    return outbox


def owner_of(transaction: Transaction, outbox: Queue) -> Subscription | None:
    """Return the subscription to which a hidden queue belongs, or None if it has expired."""
    return find(transaction, outbox.attributes["source"], outbox.name.removeprefix(HIDDEN_PREFIX))


def post(transaction: Transaction, queue: Queue, outgoing: Outgoing) -> Sent:
    """Send a message, and a copy to each confirmed Zaqar subscriber of the queue.

    Raises:
        OverQuota: The project has too many messages or bytes. The caller must roll back.
    """
    sent = messages.send(transaction, queue, outgoing)
    if not sent.is_duplicate and transaction.state.subscriptions:
        for subscription in listing(transaction, queue_source(queue.name)):
            if subscription.confirmed:
                copy = outgoing._replace(delay_s=0, deduplication_id="")
                messages.send(transaction, outbox_of(transaction, subscription), copy)
    return sent


def trust_target(endpoint: str) -> str | None:
    """Return NAME for a subscriber `trust+http(s)://.../v2/queues/NAME/messages`, or None."""
    match = _TRUST_TARGET.fullmatch(endpoint)
    return match[1] if match else None


def parse_route(header: str | None) -> tuple[str, ...]:
    """Return the `Payload.route` of a request with the given ROUTE_HEADER."""
    hops = (header or "").split(",", HOPS_MAX)[:HOPS_MAX]
    return tuple(hop for hop in hops if _HOP.fullmatch(hop))


def extend_route(
    route: tuple[str, ...], subscription: Subscription, copies: int
) -> tuple[str, ...] | None:
    """Return the route of a message that a subscription forwards, or None if it must not.

    A message passes each subscription once, and at most HOPS_MAX in all. `copies` is the number of
    messages that this hop creates from one, over all subscribers. Limiting the product of these
    numbers bounds the amplification in a densely connected set of queues.
    """
    name = subscription.id.replace("-", "")[:12]
    hops = [hop.split("*") for hop in route]
    if len(hops) >= HOPS_MAX or any(passed == name for passed, _ in hops):
        return None
    if hops and copies * math.prod(int(count) for _, count in hops) > COPIES_MAX:
        return None
    return (*route, f"{name}*{copies}")
