"""Operations that create, change and delete queues. Pure.

Each API validates names and settings by its own rules before it calls them.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from core.errors import Conflict, NotFound
from ringstack.services.queues.engine import messages
from ringstack.services.queues.engine.records import HIDDEN_PREFIX, Queue
from ringstack.services.queues.engine.transaction import Transaction


def find(transaction: Transaction, name: str) -> Queue | None:
    """Return the queue that a client names, or None. Hidden queues are never returned."""
    queue = transaction.state.queues.get(name)
    return None if queue is None or queue.hidden else queue


def get(transaction: Transaction, name: str) -> Queue:
    """Return the queue that a client names, or raise NotFound("QueueDoesNotExist")."""
    queue = find(transaction, name)
    if queue is None:
        raise NotFound("QueueDoesNotExist", "The specified queue does not exist.")
    return queue


def listing(transaction: Transaction, prefix: str = "", after: str = "") -> Iterator[Queue]:
    """Yield the queues that are not hidden, in the order of their names."""
    return (queue for queue in transaction.state.queues.values(prefix, after) if not queue.hidden)


def count(transaction: Transaction) -> int:
    """Return the number of queues that count towards the quota."""
    return len(transaction.state.queues) - transaction.state.queues.count(HIDDEN_PREFIX)


def create(transaction: Transaction, queue: Queue) -> Queue:
    """Create a queue, and return it with its creation time.

    Raises:
        Conflict: The name is in use (QueueNameExists).
        OverQuota: The project has too many queues.
    """
    if transaction.state.queues.get(queue.name) is not None:
        raise Conflict("QueueNameExists", f"A queue named {queue.name} already exists.")
    if not queue.hidden:
        transaction.check_quota("queues", count(transaction))
    created = replace(queue, created_ms=transaction.now_ms, modified_ms=transaction.now_ms)
    transaction.put(transaction.state.queues, queue.name, created)
    transaction.reset_messages(queue.name)
    return created


def update(transaction: Transaction, queue: Queue) -> Queue:
    """Replace the settings of an existing queue, whose type must stay the same."""
    assert transaction.index(queue.name).fifo == queue.fifo
    updated = replace(queue, modified_ms=transaction.now_ms)
    transaction.put(transaction.state.queues, queue.name, updated)
    return updated


def purge(transaction: Transaction, queue: Queue) -> None:
    """Delete all messages of a queue, including those in flight, and its deduplication IDs."""
    if queue.fifo:
        messages.forget_deduplication_ids(transaction, queue)
    if transaction.index(queue.name):
        transaction.reset_messages(queue.name)
    transaction.remove_prefix(transaction.state.claims, f"{queue.name}/")


def delete(transaction: Transaction, queue: Queue) -> None:
    """Delete a queue with its messages, claims, move tasks and Zaqar subscriptions."""
    state = transaction.state
    for key, subscription in list(state.subscriptions.items(f"queue:{queue.name}/")):
        transaction.put(state.subscriptions, key, None)
        if outbox := state.queues.get(HIDDEN_PREFIX + subscription.id):
            delete(transaction, outbox)
    transaction.put(state.queues, queue.name, None)
    transaction.reset_messages(queue.name)
    transaction.remove_prefix(state.claims, f"{queue.name}/")
    transaction.remove_prefix(state.move_tasks, f"{queue.name}/")
