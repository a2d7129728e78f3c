"""The copying of published messages to a topic's subscribers, in one transaction.

A copy for a queue of the same project goes straight to that queue. Every other copy goes to the
subscription's outbox, as does a copy that the queue rejects.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from core.errors import OverQuota, Refused
from ringstack.services.queues.aws.accounts import parse_arn
from ringstack.services.queues.aws.authorization import POLICY
from ringstack.services.queues.engine import identifiers, messages, subscriptions
from ringstack.services.queues.engine.messages import Outgoing
from ringstack.services.queues.engine.payload import EncodedPayload
from ringstack.services.queues.engine.records import SigningKey, Subscription, Topic
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sns import drafts, filter_policy, queue_delivery, topics
from ringstack.services.queues.sns.drafts import Draft
from ringstack.services.queues.sns.errors import parse_json
from ringstack.services.queues.sns.notification import NOTIFICATION, Links, Notification, to_payload
from ringstack.services.queues.sns.signing import sign, stored_key

# Each queue gets its own envelope, whereas outboxes share a payload. Beyond this size, copies go
# through the outboxes, so that a large fan-out does not produce a huge log entry.
DIRECT_CHARS_MAX = 2 * 1024 * 1024
POLICY_WEIGHT = 8  # Each character of a queue's policy counts this often, because it is evaluated.
CACHED_POLICY_CHARS_MAX = 2048

_cached_policy = functools.lru_cache(maxsize=1024)(filter_policy.parse)


class Audience(NamedTuple):
    """The settings that determine a subscriber's notifications. An empty version means unsigned."""

    protocol: str
    filter_policy: str
    filters_body: bool
    signature_version: str


class Unprepared(Exception):
    """The fan-out needs signatures or filter results, which are too slow for a transaction.

    `key` is the project's signing key, if it has one yet.
    """

    def __init__(self, audiences: set[Audience], key: SigningKey | None) -> None:
        super().__init__()
        self.audiences = audiences
        self.key = key


class Published(NamedTuple):
    """A published message. Only a message in a FIFO topic has a `sequence`."""

    message_id: str
    sequence: int = 0


class FanOut:
    """The messages of one request. Call `apply`, and after `Unprepared`, `prepare` and repeat.

    `templates` has a notification for each draft, with its ID, topic, time and route. `site` is
    the configured URL of the API.
    """

    def __init__(
        self, project_id: str, batch: Sequence[Draft], templates: Sequence[Notification], site: str
    ) -> None:
        self._project_id = project_id
        self._site = site
        self._drafts = batch
        self._templates = templates
        self._budget = filter_policy.Budget()
        # For each draft, the notification, or None if the audience's filter rejects it.
        self._prepared: dict[Audience, list[Notification | None]] = {}
        self._variants: dict[tuple[int, str, str], Notification] = {}
        self._documents: dict[tuple[int, str], Any] = {}
        self._direct_chars = 0

    def prepare(self, audiences: set[Audience], signing_key: SigningKey | None) -> None:
        """Filter and sign the messages. Raise QueryFault if the filtering is too expensive."""
        for audience in sorted(audiences):
            self._prepared[audience] = [
                self._variant(position, audience, signing_key) if is_wanted else None
                for position, is_wanted in enumerate(self._filter(audience))
            ]

    def apply(self, transaction: Transaction, topic: Topic) -> list[Published]:
        """Store the copies for all confirmed subscribers.

        Raises:
            Unprepared: `prepare` must run first.
            QueryFault: A message does not fit the topic.
            OverQuota: The project has too many messages or bytes.
        """
        drafts.check(self._drafts, topic)
        subscribers = [
            (subscription, _audience_of(topic, subscription))
            for subscription in topics.subscriptions_of(transaction, topic)
            if subscription.confirmed
        ]
        missing = {audience for _, audience in subscribers} - self._prepared.keys()
        if any(audience.filter_policy or audience.signature_version for audience in missing):
            raise Unprepared(missing, stored_key(transaction))
        self.prepare(missing, None)
        self._direct_chars = 0
        return [
            self._publish(transaction, topic, position, subscribers)
            for position in range(len(self._drafts))
        ]

    def _publish(
        self,
        transaction: Transaction,
        topic: Topic,
        position: int,
        subscribers: list[tuple[Subscription, Audience]],
    ) -> Published:
        draft, published = self._drafts[position], Published(self._templates[position].message_id)
        order: dict[str, Any] = {}
        if topic.fifo:
            number, key = transaction.next_number(), draft.deduplication_key()
            by_group = topics.setting(topic, "FifoThroughputScope") == "MessageGroup"
            scope = f"topic:{topic.name} {topic.created_ms} {draft.group if by_group else ''}"
            first = messages.deduplicate(transaction, f"{scope} {key}", number)
            published = Published(identifiers.public_id(transaction.state.secret, first), first)
            if first != number:
                return published
            order = {**published._asdict(), "deduplication_id": key}
        payloads: dict[int, EncodedPayload] = {}  # By the identity of the prepared notification.
        for subscription, audience in subscribers:
            if (prepared := self._prepared[audience][position]) is None:
                continue
            notification = replace(prepared, **order)
            if not self._send_directly(transaction, notification, subscription, len(subscribers)):
                if id(prepared) not in payloads:
                    payloads[id(prepared)] = to_payload(notification)
                outgoing = Outgoing(payloads[id(prepared)], group=draft.group)
                messages.send(
                    transaction, subscriptions.outbox_of(transaction, subscription), outgoing
                )
        return published

    def _send_directly(
        self,
        transaction: Transaction,
        notification: Notification,
        subscription: Subscription,
        copies: int,
    ) -> bool:
        arn = parse_arn(subscription.endpoint)
        if arn is None or arn.account != notification.topic_arn.split(":")[4]:
            return False
        outbox = subscriptions.outbox_of(transaction, subscription)
        route = subscriptions.extend_route(notification.route, subscription, copies)
        would_overtake = outbox.fifo and bool(transaction.index(outbox.name))
        if route is None or would_overtake or self._direct_chars > DIRECT_CHARS_MAX:
            return False
        routed, project_id = replace(notification, route=route), self._project_id
        links = Links(self._site, transaction.state.secret)
        message = queue_delivery.render(routed, subscription, project_id, arn, project_id, links)
        self._direct_chars += len(message.payload.body)
        self._direct_chars += sum(len(item.value) for item in message.payload.attributes.values())
        if (queue := transaction.state.queues.get(arn.name)) is not None:
            self._direct_chars += POLICY_WEIGHT * len(queue.attributes.get(POLICY, ""))
        try:
            queue_delivery.accept(transaction, message)
        except OverQuota:
            raise
        except Refused:
            return False  # The worker repeats the attempt, logs the error and applies the redrive.
        return True

    def _filter(self, audience: Audience) -> list[bool]:
        if not (text := audience.filter_policy):
            return [True] * len(self._drafts)
        parse = _cached_policy if len(text) <= CACHED_POLICY_CHARS_MAX else filter_policy.parse
        pattern = parse(text, on_body=audience.filters_body)
        return [
            filter_policy.matches(pattern, self._document(position, audience), self._budget)
            for position in range(len(self._drafts))
        ]

    def _document(self, position: int, audience: Audience) -> Any:
        draft = self._drafts[position]
        key = position, audience.protocol if audience.filters_body else ""
        if key not in self._documents:
            self._documents[key] = (
                parse_json(draft.text_for(audience.protocol))
                if audience.filters_body
                else filter_policy.attribute_values(draft.attributes)
            )
        return self._documents[key]

    def _variant(
        self, position: int, audience: Audience, signing_key: SigningKey | None
    ) -> Notification:
        draft, version = self._drafts[position], audience.signature_version
        key = position, draft.text_for(audience.protocol), version
        if key not in self._variants:
            notification = replace(
                self._templates[position],
                type=NOTIFICATION,
                message=key[1],
                subject=draft.subject,
                # With `MessageStructure=json`, the attributes only serve the filter policies.
                attributes={} if draft.by_protocol else draft.attributes,
                group=draft.group,
                signature_version=version or "1",
            )
            if version:
                assert signing_key is not None
                notification = sign(signing_key, notification)
            self._variants[key] = notification
        return self._variants[key]


def _audience_of(topic: Topic, subscription: Subscription) -> Audience:
    attributes = subscription.attributes
    is_signed = not topic.fifo and attributes.get("RawMessageDelivery") != "true"
    return Audience(
        subscription.protocol,
        attributes.get("FilterPolicy", ""),
        attributes.get("FilterPolicyScope") == "MessageBody",
        topics.setting(topic, "SignatureVersion") if is_signed else "",
    )
