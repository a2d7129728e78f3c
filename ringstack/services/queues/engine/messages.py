"""Operations that send, receive, delete and expire messages. Pure.

The rules are those of the Amazon SQS Developer Guide, "Visibility timeout", "FIFO queue delivery
logic" and "Using dead-letter queues".
"""

from __future__ import annotations

from collections.abc import Iterator, Sized
from itertools import islice, takewhile
from typing import NamedTuple

from msgspec.structs import replace

from core.errors import Refused
from ringstack.services.queues.engine import identifiers
from ringstack.services.queues.engine.identifiers import Receipt
from ringstack.services.queues.engine.message_index import Counts
from ringstack.services.queues.engine.payload import EncodedPayload
from ringstack.services.queues.engine.records import Claim, Deduplication, Message, Queue
from ringstack.services.queues.engine.transaction import Transaction

DEDUPLICATION_MS = 300_000  # Also the lifetime of a receive attempt ID.
VISIBILITY_S_MAX = 12 * 3600
REMOVALS_MAX = 2000  # Expired messages or dead letters per operation, which bounds its duration.


class Outgoing(NamedTuple):
    """A message to send.

    Attributes:
        delay_s: The delay, or None for the queue's default.
        group: The message group. A FIFO queue requires one.
        deduplication_id: If set, a repeated ID makes the send a no-op for five minutes.
        ttl_s: The message's own lifetime, or 0 if only the queue's retention applies.
        client: The `Client-ID` of a Zaqar client.
    """

    payload: EncodedPayload
    delay_s: int | None = None
    group: str = ""
    deduplication_id: str = ""
    ttl_s: int = 0
    client: str = ""


class Sent(NamedTuple):
    """The result of a send. For a duplicate, it describes the original message."""

    sequence: int
    message_id: str
    is_duplicate: bool = False


class Received(NamedTuple):
    """A message as a receive left it, with its ID and the handle that deletes it."""

    message: Message
    message_id: str
    receipt_handle: str


def message_id(transaction: Transaction, message: Message) -> str:
    """Return a message's ID, which is the same in every API."""
    return identifiers.public_id(transaction.state.secret, message.origin or message.sequence)


def deduplicate(transaction: Transaction, key: str, sequence: int, since: int = 0) -> int:
    """Return the sequence that has used `key` within five minutes, or record and return `sequence`.

    A use by a sequence up to `since` does not count.

    Raises:
        OverQuota: The project has more recent deduplication IDs than its quota of messages.
    """
    table = transaction.state.deduplications
    original = table.get(key)
    if original and original.expires_ms > transaction.now_ms and original.sequence > since:
        return original.sequence
    _check_room(transaction, table)
    transaction.put(table, key, Deduplication(sequence, transaction.now_ms + DEDUPLICATION_MS))
    return sequence


def forget_deduplication_ids(transaction: Transaction, queue: Queue) -> None:
    """Let a queue accept its recent deduplication IDs again. One record invalidates all of them."""
    purge = Deduplication(transaction.next_number(), transaction.now_ms + DEDUPLICATION_MS)
    transaction.put(transaction.state.deduplications, _deduplication_scope(queue), purge)


def _deduplication_scope(queue: Queue) -> str:
    # The creation time separates a queue from a deleted queue of the same name.
    return f"{queue.name} {queue.created_ms}"


def _check_room(transaction: Transaction, table: Sized) -> None:
    """Raise OverQuota if a table has as many unexpired records as the project may have messages."""
    if 0 <= transaction.limit("messages") <= len(table):
        transaction.state.forget_expired(transaction.now_ms)
        transaction.check_quota("messages", len(table))


def send(transaction: Transaction, queue: Queue, outgoing: Outgoing) -> Sent:
    """Add a message to a queue.

    Raises:
        OverQuota: The project has too many messages or bytes. The caller must roll back.
    """
    assert outgoing.group or not queue.fifo
    state, now_ms, payload = transaction.state, transaction.now_ms, outgoing.payload
    sequence = transaction.next_number()
    if outgoing.deduplication_id:
        scope = _deduplication_scope(queue)
        group = outgoing.group if queue.deduplicates_by_group else ""
        key, purge = f"{scope} {group} {outgoing.deduplication_id}", state.deduplications.get(scope)
        original = deduplicate(transaction, key, sequence, purge.sequence if purge else 0)
        if original != sequence:
            return Sent(original, identifiers.public_id(state.secret, original), is_duplicate=True)
    transaction.check_quota("messages", state.message_count)
    transaction.check_quota("message_bytes", state.message_bytes, len(payload.data))
    delay_s = queue.delay_s if outgoing.delay_s is None else outgoing.delay_s
    message = Message(
        queue.name,
        sequence,
        sent_ms=transaction.start_ms,
        visible_ms=now_ms + delay_s * 1000,
        entry=transaction.number,
        digest=payload.digest,
        size=len(payload.data),
        group=outgoing.group,
        deduplication_id=outgoing.deduplication_id,
        expires_ms=transaction.start_ms + outgoing.ttl_s * 1000 if outgoing.ttl_s else 0,
        client=outgoing.client,
    )
    transaction.store_payload(payload)
    transaction.index(queue.name)
    transaction.put_message(message)
    return Sent(sequence, message_id(transaction, message))


def apply_delay(transaction: Transaction, name: str, after: int) -> int | None:
    """Apply a FIFO queue's delay to the messages that it has not delivered yet, as SQS does.

    One call handles up to REMOVALS_MAX messages after the sequence `after`. It returns the value of
    `after` for the next call, or None at the end.
    """
    if (queue := transaction.state.queues.get(name)) is None:
        return None
    batch = list(islice(transaction.index(name).in_order(after), REMOVALS_MAX))
    for message in batch:
        visible_ms = message.sent_ms + queue.delay_s * 1000
        has_effect = max(visible_ms, message.visible_ms) > transaction.now_ms
        if has_effect and visible_ms != message.visible_ms and not message.receive_count:
            transaction.put_message(replace(message, visible_ms=visible_ms))
    return batch[-1].sequence if len(batch) == REMOVALS_MAX else None


def receive(
    transaction: Transaction, queue: Queue, limit: int, visibility_s: int, attempt_id: str = ""
) -> list[Received]:
    """Hide up to `limit` messages for `visibility_s`, and return them. They share one `hold`.

    For five minutes, a repeated `attempt_id` returns the same messages with the same handles,
    unless one of them has been deleted or received again. Recent attempt IDs are limited like
    deduplication IDs.
    """
    now_ms, claims = transaction.now_ms, transaction.state.claims
    attempt_key = f"{queue.name}/attempt {attempt_id}"
    visible_ms = now_ms + visibility_s * 1000
    if attempt_id and (repeated := _messages_of_attempt(transaction, queue, attempt_key)):
        in_flight = [replace(message, visible_ms=visible_ms) for message in repeated]
    else:
        selected = _select(transaction, queue, limit)
        hold = transaction.next_number() if selected else 0
        in_flight = [_mark_received(message, hold, now_ms, visible_ms) for message in selected]
        if attempt_id and in_flight:
            _check_room(transaction, claims)
            sequences = tuple(message.sequence for message in in_flight)
            attempt = Claim(hold, sequences, now_ms, now_ms + DEDUPLICATION_MS)
            transaction.put(claims, attempt_key, attempt)
    for message in in_flight:
        transaction.put_message(message)
    return [_received(transaction, message) for message in in_flight]


def _mark_received(message: Message, hold: int, now_ms: int, visible_ms: int) -> Message:
    return replace(
        message,
        hold=hold,
        visible_ms=visible_ms,
        receive_count=message.receive_count + 1,
        first_received_ms=message.first_received_ms or now_ms,
        received_ms=now_ms,
    )


def _received(transaction: Transaction, message: Message) -> Received:
    receipt = Receipt(message.sequence, message.hold)
    handle = identifiers.receipt_handle(transaction.state.secret, message.queue, receipt)
    return Received(message, message_id(transaction, message), handle)


def _messages_of_attempt(transaction: Transaction, queue: Queue, key: str) -> list[Message]:
    attempt = transaction.state.claims.get(key)
    if attempt is None or attempt.expires_ms <= transaction.now_ms:
        return []
    current = [find(transaction, queue, sequence) for sequence in attempt.sequences]
    unchanged = [message for message in current if message and message.hold == attempt.hold]
    return unchanged if len(unchanged) == len(current) else []


def _select(transaction: Transaction, queue: Queue, limit: int) -> list[Message]:
    """Return the next messages to deliver, after removing those that are expired or exhausted."""
    index, removals = transaction.index(queue.name), 0
    dead_letters = dead_letter_queue_of(transaction, queue)
    while removals < REMOVALS_MAX:
        candidates = list(islice(index.receivable(), limit))
        removals_before = removals
        for message in candidates:
            if is_expired(transaction, queue, message):
                transaction.remove_message(message)
            elif dead_letters is not None and message.receive_count >= queue.max_receive_count:
                move_to_dead_letters(transaction, message, dead_letters)
            else:
                continue
            removals += 1
        if removals == removals_before:
            return candidates
    return []


def dead_letter_queue_of(transaction: Transaction, queue: Queue) -> Queue | None:
    """Return a queue's dead-letter queue, if it has one that exists and has the same type."""
    if not queue.max_receive_count or queue.dead_letter_queue == queue.name:
        return None
    target = transaction.state.queues.get(queue.dead_letter_queue)
    return target if target is not None and target.fifo == queue.fifo else None


def move_to_dead_letters(transaction: Transaction, message: Message, target: Queue) -> None:
    """Move a message to a dead-letter queue, where it keeps its ID and its receive count.

    As in SQS, a FIFO queue restarts the retention period, and uses the ID for deduplication.
    """
    now_ms, start_ms = transaction.now_ms, transaction.start_ms
    moved = replace(
        message, queue=target.name, source_queue=message.queue, hold=0, visible_ms=now_ms
    )
    source = transaction.state.queues.get(message.queue)
    if source is not None and source.dead_letter_ttl_s:
        moved = replace(moved, expires_ms=start_ms + source.dead_letter_ttl_s * 1000)
    if target.fifo:
        origin = message.origin or message.sequence
        moved = replace(moved, sequence=transaction.next_number(), origin=origin, sent_ms=start_ms)
        moved = replace(moved, deduplication_id=message_id(transaction, message))
    transaction.remove_message(message)
    transaction.index(target.name)
    transaction.put_message(moved)


def redrive(transaction: Transaction, message: Message, target: Queue) -> None:
    """Move a message to a queue of the same type, as a new message with a new ID."""
    now_ms = transaction.now_ms
    moved = Message(
        target.name,
        transaction.next_number(),
        sent_ms=transaction.start_ms,
        visible_ms=now_ms + target.delay_s * 1000,
        entry=message.entry,
        digest=message.digest,
        size=message.size,
        group=message.group,
        deduplication_id=message_id(transaction, message) if target.fifo else "",
        client=message.client,
    )
    transaction.remove_message(message)
    transaction.index(target.name)
    transaction.put_message(moved)


def delete(transaction: Transaction, queue: Queue, receipt_handle: str) -> None:
    """Delete a received message. Deleting it again has no effect.

    Raises:
        Refused: The code is ReceiptHandleIsInvalid for a forged handle. In a FIFO queue, it is
            ReceiptHandleExpired after the end of the visibility timeout.
    """
    receipt = identifiers.parse_receipt_handle(transaction.state.secret, queue.name, receipt_handle)
    message = find(transaction, queue, receipt.sequence)
    if message is None:
        return
    if queue.fifo and not is_held(transaction, message, receipt.hold):
        raise _handle_expired()
    transaction.remove_message(message)


def change_visibility(
    transaction: Transaction, queue: Queue, receipt_handle: str, visibility_s: int
) -> None:
    """Let a received message become visible in `visibility_s` seconds.

    As in SQS, a handle of a standard queue still works after the end of the visibility timeout.

    Raises:
        Refused: The code is ReceiptHandleIsInvalid, MessageDoesNotExist, ReceiptHandleExpired if
            the message was received again, MessageNotInflight, or VisibilityTimeoutTooLong.
    """
    receipt = identifiers.parse_receipt_handle(transaction.state.secret, queue.name, receipt_handle)
    message = find(transaction, queue, receipt.sequence)
    if message is None:
        raise Refused(
            "MessageDoesNotExist",
            "Message does not exist or is not available for visibility timeout change.",
        )
    if message.hold != receipt.hold:
        raise _handle_expired()
    if queue.fifo and not is_held(transaction, message, receipt.hold):
        raise Refused("MessageNotInflight", "The specified message isn't in flight.")
    if (transaction.now_ms - message.received_ms) // 1000 + visibility_s > VISIBILITY_S_MAX:
        raise Refused(
            "VisibilityTimeoutTooLong",
            f"Total VisibilityTimeout for the message is beyond the limit [{VISIBILITY_S_MAX} "
            "seconds].",
        )
    transaction.put_message(replace(message, visible_ms=transaction.now_ms + visibility_s * 1000))


def _handle_expired() -> Refused:
    return Refused("ReceiptHandleExpired", "The receipt handle has expired.")


def is_held(transaction: Transaction, message: Message, hold: int) -> bool:
    """Return True if a message is in flight, and `hold` is the receive that returned it."""
    return bool(hold) and message.hold == hold and message.visible_ms > transaction.now_ms


def is_expired(transaction: Transaction, queue: Queue, message: Message) -> bool:
    """Return True if a message has outlived its own lifetime or the queue's retention period."""
    now_ms = transaction.now_ms
    return message.sent_ms + queue.retention_s * 1000 <= now_ms or 0 < message.expires_ms <= now_ms


def age_s(transaction: Transaction, message: Message) -> int:
    """Return the whole seconds since a message was sent."""
    return max(transaction.start_ms - message.sent_ms, 0) // 1000


def find(transaction: Transaction, queue: Queue, sequence: int) -> Message | None:
    """Return a message in any state, or None if it is deleted or expired."""
    message = transaction.index(queue.name).by_sequence.get(sequence)
    return None if message is None or is_expired(transaction, queue, message) else message


def peek(transaction: Transaction, queue: Queue, after: int = 0) -> Iterator[Message]:
    """Yield the messages after a sequence in any state, without receiving them.

    The queue must not change meanwhile.
    """
    for message in transaction.index(queue.name).in_order(after):
        if not is_expired(transaction, queue, message):
            yield message


def counts(transaction: Transaction, queue: Queue) -> Counts:
    """Return the numbers of messages. They are too high for a moment after a mass expiry."""
    expire(transaction, queue)
    return transaction.index(queue.name).counts


def expire(transaction: Transaction, queue: Queue) -> None:
    """Delete up to REMOVALS_MAX expired messages of each kind of expiry."""
    index = transaction.index(queue.name)
    for ordered in (index.in_order, index.by_own_expiry):
        expired = takewhile(lambda message: is_expired(transaction, queue, message), ordered())
        for message in list(islice(expired, REMOVALS_MAX)):
            transaction.remove_message(message)
