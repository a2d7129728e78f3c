"""The posting of JSON documents as messages, and the conversion of messages to JSON. Pure."""

from __future__ import annotations

import contextlib
from typing import Any

import msgspec

from core.api.body import decode_json
from ringstack.services.queues.engine import subscriptions
from ringstack.services.queues.engine.messages import Outgoing
from ringstack.services.queues.engine.payload import Payload, encode_payload
from ringstack.services.queues.engine.records import RETENTION_S_MAX, Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.zaqar import call, metadata

# Messages that one post may create, including the copies for subscribers. It bounds the duration.
COPIES_MAX = 10_000


def post_document(transaction: Transaction, queue_name: str, body: Any, ttl_s: int = 0) -> str:
    """Post one document on behalf of a service, without authorization, and return its ID.

    A `ttl_s` of 0 selects the queue's default. The queue's retention period caps the TTL.

    Raises:
        Refused: The name, the TTL or the size is invalid, or the queue is a FIFO queue.
        OverQuota: The project has too many queues, messages or bytes.
    """
    queue = metadata.ensure_queue(transaction, queue_name)
    document = {"body": body, "ttl": min(ttl_s, queue.retention_s) or None}
    return post(transaction, queue, [document], len(msgspec.json.encode(body)))[0]


def post(
    transaction: Transaction,
    queue: Queue,
    documents: list[Any],
    size_bytes: int,
    client: str = "",
    sender: str = "",
    route: tuple[str, ...] = (),
) -> list[str]:
    """Post messages of the form `{"body", "ttl", "delay"}`, and return their IDs.

    `size_bytes` is the size of the request. After an error, the caller must roll back.
    """
    if queue.fifo:
        raise call.invalid(
            f"Queue {queue.name} is a FIFO queue, whose messages need a message group. "
            "Send them through SQS."
        )
    settings = metadata.render(queue)
    if size_bytes > (bytes_max := settings["_max_messages_post_size"]):
        raise call.invalid(f"Message collection size is too large. Max size {bytes_max}")
    subscribers = transaction.state.subscriptions.count(
        subscriptions.queue_source(queue.name) + "/"
    )
    if len(documents) > (count_max := max(COPIES_MAX // (1 + subscribers), 1)):
        raise call.invalid(f"A post to this queue may contain at most {count_max} messages.")
    default_ttl_s = min(settings["_default_message_ttl"], queue.retention_s)
    message_ids = []
    for document in map(call.as_object, documents):
        ttl_s = call.integer_field(document, "ttl", default_ttl_s)
        call.check_seconds("The TTL for a message", ttl_s, metadata.TTL_S_MIN, RETENTION_S_MAX)
        metadata.check_retention(queue, ttl_s)
        delay_s = call.integer_field(document, "delay", queue.delay_s)
        call.check_seconds("The Delay TTL for a message", delay_s, 0, metadata.DELAY_S_MAX)
        payload = Payload(_body_text(queue, document), is_json=True, sender=sender, route=route)
        outgoing = Outgoing(encode_payload(payload), delay_s, ttl_s=ttl_s, client=client)
        message_ids.append(subscriptions.post(transaction, queue, outgoing).message_id)
    return message_ids


def _body_text(queue: Queue, document: dict[str, Any]) -> str:
    if "body" not in document:
        raise call.invalid_body('Missing "body" field.')
    text = msgspec.json.encode(document["body"])
    if len(text) > queue.message_bytes_max:
        raise call.invalid(
            f"A message body exceeds the queue's MaximumMessageSize of {queue.message_bytes_max}."
        )
    # XML cannot carry these two characters to an SQS client, whose MD5 check would then fail.
    return text.decode().replace("\ufffe", r"\ufffe").replace("\uffff", r"\uffff")


def body_of(payload: Payload) -> Any:
    """Return a message's body. Text from SQS is a string, unless it is a JSON object or array."""
    if payload.is_json:
        return msgspec.Raw(payload.body)
    if payload.body.lstrip().startswith(("{", "[")):
        with contextlib.suppress(ValueError):
            return decode_json(payload.body.encode())
    return payload.body
