"""The HTTP requests that deliver notifications, and the rules for retrying them. Pure.

The rules for Zaqar are those of its user guide, "The Notification Delivery Policy Guide".
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec

from core.errors import Refused
from ringstack.services.queues.engine.payload import Payload
from ringstack.services.queues.engine.records import MESSAGE_BYTES_MAX, Message, Queue, Subscription
from ringstack.services.queues.engine.subscriptions import ROUTE_HEADER
from ringstack.services.queues.sns.notification import Links, Notification, body_for, is_raw
from ringstack.services.queues.zaqar.posting import body_of

ZAQAR_PLACEHOLDER = b'"$zaqar_message$"'
ZAQAR_STEP_S = 5
BODY_BYTES_MAX = 2 * MESSAGE_BYTES_MAX
# A subscriber's `post_headers` cannot change the framing, the virtual host or the route.
_RESERVED_HEADERS = frozenset(
    {"host", "content-length", "transfer-encoding", "connection", "expect", "upgrade"}
) | {ROUTE_HEADER.lower()}


class Webhook(NamedTuple):
    """The headers and the body of a POST request."""

    headers: dict[str, str]
    body: bytes


def sns_webhook(
    notification: Notification, subscription: Subscription, content_type: str, links: Links
) -> Webhook:
    """Return the request for an SNS subscriber."""
    headers = {
        "Content-Type": content_type,
        "User-Agent": "Amazon Simple Notification Service Agent",
        "x-amz-sns-message-type": notification.type,
        "x-amz-sns-message-id": notification.message_id,
        "x-amz-sns-topic-arn": notification.topic_arn,
    }
    if notification.type != "SubscriptionConfirmation":
        headers["x-amz-sns-subscription-arn"] = f"{notification.topic_arn}:{subscription.id}"
    if is_raw(notification, subscription):
        headers["x-amz-sns-rawdelivery"] = "true"
    return Webhook(headers, body_for(notification, subscription, links).encode())


def zaqar_options(subscription: Subscription) -> dict[str, Any]:
    """Return the options of a Zaqar subscription."""
    options: dict[str, Any] = msgspec.json.decode(subscription.attributes.get("options", "{}"))
    return options


def zaqar_webhook(
    message: Message, payload: Payload, queue: Queue, subscription: Subscription
) -> Webhook:
    """Return the request for a Zaqar subscriber, or raise Refused if its body is too large."""
    options = zaqar_options(subscription)
    ttl_s = (message.expires_ms - message.sent_ms) // 1000 if message.expires_ms else 0
    document = {
        "body": body_of(payload),
        "ttl": ttl_s or queue.retention_s,
        "queue_name": queue.name,
        "Message_Type": "Notification",
    }
    body = msgspec.json.encode(document)
    if "post_data" in options:
        template = options["post_data"].encode()
        if template.count(ZAQAR_PLACEHOLDER) * len(body) > BODY_BYTES_MAX:
            raise Refused("EntityTooLarge", f"post_data expands beyond {BODY_BYTES_MAX} bytes")
        body = template.replace(ZAQAR_PLACEHOLDER, body)
    headers = {"Content-Type": "application/json"}
    for name, value in options.get("post_headers", {}).items():
        if name.lower() not in _RESERVED_HEADERS:
            headers[name.title()] = value
    return Webhook(headers, body)


def zaqar_delays_s(queue: Queue, subscription: Subscription) -> list[float]:
    """Return the delay before each retry of a delivery to a Zaqar subscriber."""
    override = zaqar_options(subscription).get("_retry_policy") or {}
    inherited = msgspec.json.decode(queue.metadata).get("_retry_policy") or {}
    is_forced = any(policy.get("ignore_subscription_override") for policy in (override, inherited))
    policy = inherited if is_forced else override or inherited
    low, high = policy.get("minimum_delay", 5), policy.get("maximum_delay", 30)
    count, function = (high - low) // ZAQAR_STEP_S, policy.get("retry_backoff_function", "linear")
    steps, last = range(count), max(count - 1, 1)
    if function == "linear":
        growing = list(range(low, high, ZAQAR_STEP_S))
    elif function == "arithmetic":
        growing = [low + (high - low) * step * (step + 1) / (last * count) for step in steps]
    else:
        growing = [max(low, 1) * (high / max(low, 1)) ** (step / last) for step in steps]
    return [
        *[0] * policy.get("retries_with_no_delay", 3),
        *[low] * policy.get("minimum_delay_retries", 3),
        *growing,
        *[high] * policy.get("maximum_delay_retries", 3),
    ]
