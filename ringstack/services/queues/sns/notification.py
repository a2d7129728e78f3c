"""The messages that SNS delivers, in their stored form and in their JSON format. Pure.

The formats are those of the Amazon SNS Developer Guide, "Parsing message formats" and "Verifying
the signatures of Amazon SNS messages".
"""

from __future__ import annotations

import base64
from datetime import UTC, datetime
from typing import Any, NamedTuple

import msgspec

from ringstack.services.queues.engine import identifiers
from ringstack.services.queues.engine.payload import (
    Attribute,
    EncodedPayload,
    Payload,
    encode_payload,
)
from ringstack.services.queues.engine.records import Subscription

NOTIFICATION = "Notification"
CERTIFICATE_PREFIX = "/SimpleNotificationService-"


class Notification(msgspec.Struct, frozen=True, omit_defaults=True):
    """A published message or a confirmation request, without the parts that name a subscriber.

    Attributes:
        sequence: The sequence number in a FIFO topic, whose notifications are not signed.
        route: See `Payload.route`.
    """

    type: str
    message_id: str
    topic_arn: str
    message: str
    time_ms: int
    subject: str = ""
    attributes: dict[str, Attribute] = {}
    sequence: int = 0
    group: str = ""
    deduplication_id: str = ""
    token: str = ""
    subscribe_url: str = ""
    signature_version: str = "1"
    signature: str = ""
    trace_header: str = ""
    route: tuple[str, ...] = ()


class Links(NamedTuple):
    """The configured URL of the API, and the secret of the topic's project."""

    site: str
    secret: bytes


def unsubscribe_token(secret: bytes, subscription: Subscription) -> str:
    """Return the proof that a caller has a notification, and not only the subscription's ARN."""
    return identifiers.signature(secret, b"sns unsubscribe", subscription.id.encode()).hex()


def to_payload(notification: Notification) -> EncodedPayload:
    """Return the payload that represents a notification in any outbox."""
    return encode_payload(Payload(msgspec.json.encode(notification).decode()))


def from_payload(payload: Payload) -> Notification:
    """Return the notification that `to_payload` stored."""
    return msgspec.json.decode(payload.body, type=Notification)


def is_raw(notification: Notification, subscription: Subscription) -> bool:
    """Return True if a subscriber gets the message without the JSON envelope."""
    is_enabled = subscription.attributes.get("RawMessageDelivery") == "true"
    return is_enabled and notification.type == NOTIFICATION


def lacks_signature(notification: Notification, subscription: Subscription) -> bool:
    """Return True if a notification must be signed before its delivery to a subscriber."""
    return not (
        notification.signature or notification.sequence or is_raw(notification, subscription)
    )


def sequence_number(sequence: int) -> str:
    """Return a `SequenceNumber`, which has 20 digits."""
    return str(10**19 + sequence)


def text_to_sign(notification: Notification) -> bytes:
    """Return the signed fields as lines of names and values, in the order of the names."""
    fields = sorted(_signed_fields(notification).items())
    return "".join(f"{name}\n{value}\n" for name, value in fields).encode()


def body_for(notification: Notification, subscription: Subscription, links: Links) -> str:
    """Return the text that a subscriber receives."""
    if is_raw(notification, subscription):
        return notification.message
    site, topic_arn = links.site, notification.topic_arn
    envelope: dict[str, Any] = _signed_fields(notification)
    if notification.sequence:
        envelope["SequenceNumber"] = sequence_number(notification.sequence)
    if notification.signature:
        envelope["SignatureVersion"] = notification.signature_version
        envelope["Signature"] = notification.signature
        envelope["SigningCertURL"] = f"{site}{CERTIFICATE_PREFIX}{topic_arn.split(':')[4]}.pem"
    if notification.type == NOTIFICATION:
        arn = f"{topic_arn}:{subscription.id}"
        query = f"Token={unsubscribe_token(links.secret, subscription)}&SubscriptionArn={arn}"
        envelope["UnsubscribeURL"] = f"{site}/?Action=Unsubscribe&{query}"
    if notification.attributes:
        envelope["MessageAttributes"] = {
            name: {"Type": attribute.data_type, "Value": _attribute_text(attribute)}
            for name, attribute in notification.attributes.items()
        }
    return msgspec.json.encode(envelope).decode()


def _signed_fields(notification: Notification) -> dict[str, str]:
    seconds, milliseconds = divmod(notification.time_ms, 1000)
    optional = {
        "Subject": notification.subject,
        "Token": notification.token,
        "SubscribeURL": notification.subscribe_url,
    }
    return {
        "Type": notification.type,
        "MessageId": notification.message_id,
        "TopicArn": notification.topic_arn,
        **{name: value for name, value in optional.items() if value},
        "Message": notification.message,
        "Timestamp": f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{milliseconds:03}Z",
    }


def _attribute_text(attribute: Attribute) -> str:
    is_binary = attribute.data_type.startswith("Binary")
    return (base64.b64encode(attribute.value) if is_binary else attribute.value).decode()
