"""The delivery of a notification to an SQS queue, subject to the queue's policy."""

from __future__ import annotations

import msgspec

from core.errors import Forbidden, Refused
from ringstack.services.queues.aws.accounts import Arn
from ringstack.services.queues.aws.authorization import Resource, Source, may_deliver
from ringstack.services.queues.aws.message_attributes import (
    ATTRIBUTES_MAX,
    attributes_size,
    has_invalid_characters,
)
from ringstack.services.queues.engine import queues, subscriptions
from ringstack.services.queues.engine.messages import Outgoing
from ringstack.services.queues.engine.payload import Payload, encode_payload
from ringstack.services.queues.engine.records import Subscription
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sns.call import PRINCIPAL
from ringstack.services.queues.sns.notification import Links, Notification, body_for, is_raw

PATH = "/sns/deliver"  # The route of the internal API that calls `accept`.


class QueueMessage(msgspec.Struct, frozen=True):
    """A rendered notification for the queue `arn`, which belongs to `project_id`."""

    project_id: str
    arn: Arn
    source: Source
    payload: Payload
    group: str
    deduplication_id: str
    message_id: str


def render(
    notification: Notification,
    subscription: Subscription,
    topic_project_id: str,
    arn: Arn,
    project_id: str,
    links: Links,
) -> QueueMessage:
    """Return the message for a subscribed queue or a dead-letter queue."""
    topic_arn = notification.topic_arn
    payload = Payload(
        body_for(notification, subscription, links),
        notification.attributes if is_raw(notification, subscription) else {},
        sender=PRINCIPAL,
        trace_header=notification.trace_header,
        route=notification.route,
    )
    source = Source(PRINCIPAL, topic_arn, topic_project_id, topic_arn.split(":")[4])
    order = notification.group, notification.deduplication_id
    return QueueMessage(project_id, arn, source, payload, *order, notification.message_id)


def accept(transaction: Transaction, message: QueueMessage) -> None:
    """Add a message to its queue.

    Raises:
        Refused: The queue does not exist, or does not accept the message.
        OverQuota: The project has too many messages or bytes. The caller must roll back.
    """
    queue, payload = queues.get(transaction, message.arn.name), message.payload
    resource = Resource(str(message.arn), message.project_id, queue.attributes, queue.tags)
    if not may_deliver(message.source, "sqs:SendMessage", resource):
        raise Forbidden("AccessDenied", "The queue's policy does not allow the topic to send.")
    size_bytes = len(payload.body.encode()) + attributes_size(payload.attributes)
    if size_bytes > queue.message_bytes_max or len(payload.attributes) > ATTRIBUTES_MAX:
        raise Refused("InvalidParameterValue", "The message is too large for the queue.")
    if not payload.body or has_invalid_characters(payload.body):
        raise Refused("InvalidMessageContents", "The message is empty or has invalid characters.")
    outgoing = Outgoing(encode_payload(payload), group=message.group)
    if queue.fifo:
        outgoing = outgoing._replace(
            group=message.group or message.message_id,
            deduplication_id=message.deduplication_id or message.message_id,
        )
    subscriptions.post(transaction, queue, outgoing)
