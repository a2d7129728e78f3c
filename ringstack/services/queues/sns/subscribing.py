"""The operations that create, confirm, change, list and delete subscriptions."""

from __future__ import annotations

import hmac
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from core.api.query_protocol import QueryFault
from core.auth.url_secrets import mask_url_secrets
from core.errors import Refused
from core.http.ssrf import parse_url
from ringstack.services.queues.aws import authorization
from ringstack.services.queues.aws.accounts import Arn, parse_arn
from ringstack.services.queues.aws.authorization import Resource
from ringstack.services.queues.engine import identifiers, messages, queues, subscriptions
from ringstack.services.queues.engine.messages import Outgoing
from ringstack.services.queues.engine.records import Subscription, Topic
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sns import delivery_policy, filter_policy, topics
from ringstack.services.queues.sns.call import (
    Call,
    Result,
    attributes_result,
    boolean,
    page,
    required,
    text,
)
from ringstack.services.queues.sns.errors import invalid, not_found, parse_json
from ringstack.services.queues.sns.notification import Notification, to_payload, unsubscribe_token

CONFIRM_WITHIN_MS = 48 * 3600 * 1000
FILTERS_PER_TOPIC_MAX = 200
FILTER_CHARS_PER_PROJECT_MAX = 4 * 1024 * 1024
REDRIVE_POLICY_CHARS_MAX = 1024
AUTHENTICATED = "ConfirmationWasAuthenticated"

_UNSUPPORTED_PROTOCOLS = ("email", "email-json", "sms", "application", "lambda", "firehose")
_DEFAULTS = {"RawMessageDelivery": "false", "FilterPolicyScope": "MessageAttributes"}
_ID_CHARS = 36


def subscribe(transaction: Transaction, call: Call) -> Result:
    """Create a subscription, or return an equal one. An unconfirmed endpoint gets a token."""
    protocol, endpoint = required(call.form, "Protocol"), required(call.form, "Endpoint")
    topic = call.topic(transaction, {"sns:protocol": (protocol,), "sns:endpoint": (endpoint,)})
    queue_arn = _check_endpoint(transaction, call, topic, protocol, endpoint)
    is_own_queue = queue_arn is not None and queue_arn.account == call.user.account
    blank = Subscription(
        subscriptions.topic_source(topic.name),
        "",
        protocol,
        endpoint,
        confirmed=is_own_queue,
        attributes={
            "SubscriptionPrincipal": call.user.arn,
            AUTHENTICATED: str(is_own_queue).lower(),
        },
        owner=call.user.account,
        site=call.site,
        # A subscription between a topic and a queue of one project grants nothing to outsiders.
        issuer="" if is_own_queue and call.user.account == call.arn.account else call.user.issuer,
    )
    subscription = _store_unless_equal(transaction, call, topic, blank)
    if not subscription.confirmed:
        subscription = _request_confirmation(transaction, call, topic, subscription)
    wants_arn = boolean("ReturnSubscriptionArn", text(call.form, "ReturnSubscriptionArn")) == "true"
    is_shown = subscription.confirmed or wants_arn
    return {"SubscriptionArn": _arn(call, subscription) if is_shown else "pending confirmation"}


def confirm(transaction: Transaction, call: Call) -> Result:
    """Confirm a subscription. The token authorizes this, so the request may be unsigned."""
    token = required(call.form, "Token")
    option = text(call.form, "AuthenticateOnUnsubscribe")
    is_protected = boolean("AuthenticateOnUnsubscribe", option) == "true"
    if call.caller is not None:
        _authorize_in_own_project(call)
    elif is_protected:
        raise QueryFault("AuthorizationError", "AuthenticateOnUnsubscribe needs a signature", 403)
    try:
        identifier = bytes.fromhex(token[: 2 * _ID_CHARS]).decode()
    except ValueError:
        raise invalid("Token") from None
    source = subscriptions.topic_source(call.arn.name)
    subscription = subscriptions.find(transaction, source, identifier)
    if subscription is None or not hmac.compare_digest(
        _token(transaction, subscription).encode(), token.encode()
    ):
        raise invalid("Token")
    attributes = _without(subscription.attributes, topics.DELETED)
    if is_protected and attributes[AUTHENTICATED] != "true":
        subscription = replace(subscription, owner=call.user.account)
        attributes[AUTHENTICATED] = "true"
    confirmed = replace(subscription, confirmed=True, expires_ms=0, attributes=attributes)
    subscriptions.update(transaction, confirmed)
    return {"SubscriptionArn": _arn(call, subscription)}


def unsubscribe(transaction: Transaction, call: Call) -> Result:
    """Delete a subscription. After an unsigned request, the endpoint gets a token to restore it.

    An unsigned request needs the token in `UnsubscribeURL`, because readers can list the ARNs.
    """
    subscription = _find(transaction, call)
    if subscription is None:
        return None
    if call.caller is not None:
        subscriptions.delete(transaction, subscription)
    elif subscription.attributes[AUTHENTICATED] == "true" or not hmac.compare_digest(
        unsubscribe_token(transaction.state.secret, subscription).encode(),
        text(call.form, "Token").encode(),
    ):
        raise QueryFault("AuthorizationError", "This subscription needs a signed request", 403)
    elif subscription.confirmed:
        topic = transaction.state.topics.get(call.arn.name)
        assert topic is not None
        queues.purge(transaction, subscriptions.outbox_of(transaction, subscription))
        attributes = subscription.attributes | {topics.DELETED: "true"}
        cancelled = replace(subscription, confirmed=False, attributes=attributes)
        _request_confirmation(transaction, call, topic, cancelled)
    return None


def list_subscriptions(transaction: Transaction, call: Call) -> Result:
    """List the subscriptions of one topic, or the caller's own in all of the project's topics."""
    prefix = subscriptions.topic_source("")
    if call.arn.name:
        prefix += call.topic(transaction).name + "/"
    else:
        call.authorize(None)
    listed, token = page(
        (key, subscription)
        for key, subscription in transaction.state.subscriptions.items(prefix, call.after())
        if not subscriptions.is_expired(transaction, subscription)
        and (call.arn.name or subscription.owner == call.arn.account)
    )
    rendered = [_summary(call, subscription) for subscription in listed]
    for summary, status in zip(rendered, map(topics.status_of, listed), strict=True):
        if status != "Confirmed":
            summary["SubscriptionArn"] = status.replace("Pending", "PendingConfirmation")
    return {"Subscriptions": rendered, "NextToken": token}


def get_attributes(transaction: Transaction, call: Call) -> Result:
    """Return a subscription's attributes."""
    topic, subscription = _get(transaction, call)
    attributes = {
        **_summary(call, subscription),
        "PendingConfirmation": str(not subscription.confirmed).lower(),
        **_DEFAULTS,
        **_without(subscription.attributes, topics.DELETED),
    }
    if "FilterPolicy" not in attributes:
        del attributes["FilterPolicyScope"]
    if subscription.protocol != "sqs":
        effective = msgspec.json.encode(delivery_policy_of(topic, subscription))
        attributes["EffectiveDeliveryPolicy"] = effective.decode()
    return attributes_result(attributes)


def set_attributes(transaction: Transaction, call: Call) -> Result:
    """Change one attribute. An empty value restores the default."""
    topic, subscription = _get(transaction, call)
    subscriptions.update(transaction, _with_attributes(transaction, call, subscription))
    _check_filter_limits(transaction, topic)
    return None


def delivery_policy_of(
    topic: Topic, subscription: Subscription
) -> delivery_policy.SubscriptionPolicy:
    """Return the policy that governs the delivery to an HTTP subscriber."""
    override = subscription.attributes.get("DeliveryPolicy", "")
    return delivery_policy.effective(topics.setting(topic, "DeliveryPolicy"), override)


def dead_letter_arn(redrive_policy: str) -> Arn | None:
    """Return the `deadLetterTargetArn` of a `RedrivePolicy`, or None if it has no valid one."""
    document = parse_json(redrive_policy)
    if not isinstance(document, dict) or document.keys() != {"deadLetterTargetArn"}:
        return None
    return parse_arn(str(document["deadLetterTargetArn"]))


def _arn(call: Call, subscription: Subscription) -> str:
    return f"{_topic_arn(call, subscription)}:{subscription.id}"


def _topic_arn(call: Call, subscription: Subscription) -> str:
    return str(call.arn._replace(name=subscription.source.partition(":")[2]))


def _summary(call: Call, subscription: Subscription) -> dict[str, str]:
    # As in the other APIs, the role `reader` shows no URL with which a stack could be changed.
    is_reader = call.user.principal.reader and not call.user.principal.operator
    return {
        "SubscriptionArn": _arn(call, subscription),
        "Owner": subscription.owner,
        "Protocol": subscription.protocol,
        "Endpoint": mask_url_secrets(subscription.endpoint) if is_reader else subscription.endpoint,
        "TopicArn": _topic_arn(call, subscription),
    }


def _without(attributes: Mapping[str, str], name: str) -> dict[str, str]:
    return {key: value for key, value in attributes.items() if key != name}


def _find(transaction: Transaction, call: Call) -> Subscription | None:
    """Return the addressed subscription. A caller must own either the subscription or the topic."""
    source = subscriptions.topic_source(call.arn.name)
    subscription = subscriptions.find(transaction, source, call.subscription_id)
    if call.caller is None:
        return subscription
    if call.caller.project_id == call.project_id:
        call.authorize(transaction.state.topics.get(call.arn.name))
    elif subscription is None or subscription.owner == call.caller.account:
        _authorize_in_own_project(call)
    else:
        raise authorization.access_denied(call.caller, f"sns:{call.action}", str(call.arn))
    return subscription


def _get(transaction: Transaction, call: Call) -> tuple[Topic, Subscription]:
    subscription, topic = _find(transaction, call), transaction.state.topics.get(call.arn.name)
    if subscription is None or topic is None:
        raise not_found("Subscription")
    return topic, subscription


def _authorize_in_own_project(call: Call) -> None:
    call._replace(project_id=call.user.project_id).authorize(None)


def _store_unless_equal(
    transaction: Transaction, call: Call, topic: Topic, blank: Subscription
) -> Subscription:
    requested = _with_attributes(transaction, call, blank)
    for existing in topics.subscriptions_of(transaction, topic):
        if existing.endpoint != requested.endpoint:
            continue
        # The ARN of a subscription would let another project end it with an unsigned request.
        is_owner = requested.owner in {existing.owner, call.arn.account}
        if not is_owner and not requested.confirmed:
            raise authorization.access_denied(call.user, "sns:Subscribe", str(call.arn))
        if topics.status_of(existing) == topics.DELETED or (
            not existing.confirmed and (requested.confirmed or existing.owner != requested.owner)
        ):
            subscriptions.delete(transaction, existing)
            break
        old, new = _DEFAULTS | existing.attributes, _DEFAULTS | requested.attributes
        if any(old.get(name) != new.get(name) for name in call.attributes()):
            raise invalid(
                "Attributes Reason: Subscription already exists with different attributes"
            )
        if existing.owner != requested.owner:
            return existing
        renewed = replace(existing, issuer=requested.issuer)  # The caller takes it over.
        subscriptions.update(transaction, renewed)
        return renewed
    created = subscriptions.create(transaction, requested, fifo=topic.fifo)
    topics.check_large_messages(transaction, topic)
    _check_filter_limits(transaction, topic)
    return created


def _check_endpoint(
    transaction: Transaction, call: Call, topic: Topic, protocol: str, endpoint: str
) -> Arn | None:
    """Validate an endpoint, and return its ARN if it is a queue."""
    if protocol in _UNSUPPORTED_PROTOCOLS:
        raise invalid(f"Protocol Reason: {protocol} is not supported. Use sqs, http or https")
    if protocol not in {"sqs", "http", "https"}:
        raise invalid(f"Amazon SNS does not support this protocol string: {protocol[:256]}")
    if protocol == "sqs":
        arn = parse_arn(endpoint)
        if arn is None or not _is_queue(call, arn):
            raise invalid("SQS endpoint ARN")
        if arn.name.endswith(".fifo") and not topic.fifo:
            raise invalid(
                "Invalid parameter: Endpoint Reason: FIFO SQS Queues can not be subscribed to "
                "standard SNS topics"
            )
        _authorize_queue(transaction, call, arn)
        return arn
    if topic.fifo:
        raise invalid(f"Invalid protocol type: {protocol}")
    if not endpoint.startswith(f"{protocol}://"):
        raise invalid("Endpoint must match the specified protocol")
    try:
        parse_url(endpoint)
    except Refused as error:
        raise invalid(f"Endpoint Reason: {error.message}") from None
    return None


def _is_queue(call: Call, arn: Arn) -> bool:
    return arn.service == "sqs" and arn.region == call.arn.region


def _authorize_queue(transaction: Transaction, call: Call, arn: Arn) -> None:
    """Raise if a subscription would let the caller send to a queue without permission.

    Within a project, a delivery needs no queue policy. Other projects check theirs on delivery.
    """
    if arn.account != call.arn.account:
        return
    resource = Resource(str(arn), call.project_id)
    if (queue := queues.find(transaction, arn.name)) is not None:
        resource = resource._replace(attributes=queue.attributes, tags=queue.tags)
    as_stranger = call.source._replace(project_id=call.arn.account)
    is_member = call.user.project_id == call.project_id and call.user.principal.policies is None
    if not is_member and not authorization.may_deliver(as_stranger, "sqs:SendMessage", resource):
        authorization.authorize(call.user, "sqs:SendMessage", resource)


def _with_attributes(
    transaction: Transaction, call: Call, subscription: Subscription
) -> Subscription:
    attributes = dict(subscription.attributes)
    for name, value in call.attributes().items():
        attributes[name] = "" if value and parse_json(value) == {} else value
        if name == "RawMessageDelivery":
            attributes[name] = boolean(f"Attributes Reason: {name}", value)
        else:
            _check_attribute(transaction, call, subscription, name, attributes[name])
    if policy := attributes.get("FilterPolicy"):
        filter_policy.parse(policy, on_body=attributes.get("FilterPolicyScope") == "MessageBody")
    nonempty = {name: value for name, value in attributes.items() if value}
    return replace(subscription, attributes=nonempty)


def _check_attribute(
    transaction: Transaction, call: Call, subscription: Subscription, name: str, value: str
) -> None:
    if name in {"SubscriptionRoleArn", "ReplayPolicy"}:
        if value:
            raise invalid(f"Attributes Reason: {name} is not supported")
    elif name not in {"FilterPolicy", "FilterPolicyScope", "DeliveryPolicy", "RedrivePolicy"}:
        raise invalid("AttributeName")
    elif name == "FilterPolicyScope" and value not in {"", "MessageAttributes", "MessageBody"}:
        raise invalid(
            f"FilterPolicyScope: Invalid value [{value[:256]}]. Please use either MessageBody or "
            "MessageAttributes"
        )
    elif name == "DeliveryPolicy" and value:
        if subscription.protocol == "sqs":
            raise invalid("DeliveryPolicy: Only http and https subscriptions have a policy")
        delivery_policy.effective("", value)
    elif name == "RedrivePolicy" and value:
        _check_redrive_policy(transaction, call, subscription, value)


def _check_redrive_policy(
    transaction: Transaction, call: Call, subscription: Subscription, policy: str
) -> None:
    if len(policy) > REDRIVE_POLICY_CHARS_MAX or parse_json(policy) is None:
        raise invalid("RedrivePolicy: failed to parse JSON.")
    arn = dead_letter_arn(policy)
    if arn is None or not _is_queue(call, arn):
        raise invalid("RedrivePolicy: deadLetterTargetArn is an invalid arn")
    if arn.account != subscription.owner:
        raise invalid("RedrivePolicy: The dead-letter queue must belong to the subscriber")
    is_fifo = subscription.protocol == "sqs" and subscription.endpoint.endswith(".fifo")
    if is_fifo and not arn.name.endswith(".fifo"):
        raise invalid(
            "RedrivePolicy: must use a FIFO queue as DLQ for a FIFO Subscription to a FIFO Topic."
        )
    _authorize_queue(transaction, call, arn)


def _check_filter_limits(transaction: Transaction, topic: Topic) -> None:
    filtered = [
        subscription
        for subscription in transaction.state.subscriptions.copy().values()
        if "FilterPolicy" in subscription.attributes
    ]
    source = subscriptions.topic_source(topic.name)
    in_topic = sum(subscription.source == source for subscription in filtered)
    chars = sum(len(subscription.attributes["FilterPolicy"]) for subscription in filtered)
    if in_topic > FILTERS_PER_TOPIC_MAX or chars > FILTER_CHARS_PER_PROJECT_MAX:
        raise QueryFault(
            "FilterPolicyLimitExceeded",
            f"A topic can have {FILTERS_PER_TOPIC_MAX} filter policies, and a project "
            f"{FILTER_CHARS_PER_PROJECT_MAX} characters of them.",
            403,
        )


def _token(transaction: Transaction, subscription: Subscription) -> str:
    identifier = subscription.id.encode()
    return (identifier + identifiers.signature(transaction.state.secret, b"sns", identifier)).hex()


def _request_confirmation(
    transaction: Transaction, call: Call, topic: Topic, subscription: Subscription
) -> Subscription:
    """Store an unconfirmed subscription, and send its token unless one is still undelivered."""
    subscription = replace(subscription, expires_ms=transaction.start_ms + CONFIRM_WITHIN_MS)
    subscriptions.update(transaction, subscription)
    outbox = subscriptions.outbox_of(transaction, subscription)
    if transaction.index(outbox.name):
        return subscription
    kind = "SubscriptionConfirmation"
    message = f"You have chosen to subscribe to the topic {call.arn}.\nTo confirm the subscription"
    if topics.DELETED in subscription.attributes:
        kind = "UnsubscribeConfirmation"
        message = (
            f"You have chosen to deactivate subscription {_arn(call, subscription)}.\n"
            "To cancel this operation and restore the subscription"
        )
    token = _token(transaction, subscription)
    query = f"Action=ConfirmSubscription&TopicArn={call.arn}&Token={token}"
    notification = Notification(
        kind,
        identifiers.public_id(transaction.state.secret, transaction.next_number()),
        str(call.arn),
        f"{message}, visit the SubscribeURL included in this message.",
        transaction.now_ms,
        token=token,
        subscribe_url=f"{call.site}/?{query}",
        signature_version=topics.setting(topic, "SignatureVersion"),
    )
    messages.send(transaction, outbox, Outgoing(to_payload(notification), group=kind))
    return subscription
