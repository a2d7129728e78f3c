"""The operations on topics, their attributes, policies and tags."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from core.api.query_protocol import QueryFault
from ringstack.services.queues.aws.accounts import ACCOUNT_NUMBER
from ringstack.services.queues.aws.authorization import POLICY, PRINCIPAL_IDS
from ringstack.services.queues.aws.protocol import items, pairs
from ringstack.services.queues.aws.tags import merge_tags
from ringstack.services.queues.engine import subscriptions
from ringstack.services.queues.engine.records import MESSAGE_BYTES_MAX, Subscription, Topic
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sns import delivery_policy
from ringstack.services.queues.sns.call import (
    Call,
    Result,
    attributes_result,
    boolean,
    page,
    required,
    text,
)
from ringstack.services.queues.sns.errors import invalid

MESSAGE_BYTES_DEFAULT = 256 * 1024
LARGE_TOPIC_SUBSCRIPTIONS_MAX = 100
# Marks a subscription that was cancelled through its UnsubscribeURL, and can still be restored.
DELETED = "Deleted"

_NAME = re.compile(r"[A-Za-z0-9_-]{1,256}|[A-Za-z0-9_-]{1,251}\.fifo")
_LABEL = re.compile(r"[A-Za-z0-9_-]{1,100}")
_PATTERNS = {
    "DisplayName": re.compile(r"[^\x00-\x1f\x7f]{0,100}"),
    "SignatureVersion": re.compile(r"[12]?"),
    "FifoThroughputScope": re.compile(r"(Topic|MessageGroup)?"),
    "TracingConfig": re.compile(r"(PassThrough)?"),
    "MaximumMessageSize": re.compile(r"[0-9]{0,7}"),
}
_DEFAULTS = {
    "SignatureVersion": "1",
    "ContentBasedDeduplication": "false",
    "FifoThroughputScope": "Topic",
    "TracingConfig": "PassThrough",
    "MaximumMessageSize": str(MESSAGE_BYTES_DEFAULT),
}
_FIFO_ONLY = ("ContentBasedDeduplication", "FifoThroughputScope")
_UNSUPPORTED = re.compile(
    r"KmsMasterKeyId|ArchivePolicy|(HTTP|SQS|Lambda|Firehose|Application)"
    r"(SuccessFeedbackRoleArn|SuccessFeedbackSampleRate|FailureFeedbackRoleArn)"
)
_DEFAULT_POLICY_ACTIONS = (
    "GetTopicAttributes", "SetTopicAttributes", "AddPermission", "RemovePermission", "DeleteTopic",
    "Subscribe", "ListSubscriptionsByTopic", "Publish",
)  # fmt: skip


def setting(topic: Topic, name: str) -> str:
    """Return the value of a topic's attribute, or its default."""
    return topic.attributes.get(name) or _DEFAULTS.get(name, "")


def create(transaction: Transaction, call: Call, policy: Mapping[str, str]) -> Result:
    """Create a topic, unless an equal one exists. `policy` comes from `policy_attributes`."""
    name, requested = call.arn.name, call.attributes()
    existing = transaction.state.topics.get(name)
    call.authorize(existing)
    fifo = boolean("Attributes Reason: FifoTopic", requested.pop("FifoTopic", "")) == "true"
    if fifo and not (_NAME.fullmatch(name) and name.endswith(".fifo")):
        raise invalid(
            "Fifo Topic names must end with .fifo and must be made up of only uppercase and "
            "lowercase ASCII letters, numbers, underscores, and hyphens, and must be between 1 and "
            "256 characters long."
        )
    if not _NAME.fullmatch(name) or fifo != name.endswith(".fifo"):
        raise invalid("Topic Name")
    if text(call.form, "DataProtectionPolicy"):
        raise invalid("DataProtectionPolicy Reason: Data protection policies are not supported")
    topic = _with_attributes(Topic(name, transaction.now_ms, fifo), requested, policy)
    if tags := _merged_tags({}, call):
        call._replace(action="TagResource").authorize(existing)
    if existing is None:
        transaction.check_quota("topics", len(transaction.state.topics))
        _store(transaction, replace(topic, tags=tags))
    elif any(setting(topic, key) != setting(existing, key) for key in requested):
        raise invalid("Attributes Reason: Topic already exists with different attributes")
    elif not tags.items() <= existing.tags.items():
        raise invalid("Tags Reason: Topic already exists with different tags")
    return {"TopicArn": str(call.arn)}


def delete(transaction: Transaction, call: Call) -> Result:
    """Delete a topic with its subscriptions. Deleting it again has no effect."""
    state = transaction.state
    call.authorize(state.topics.get(call.arn.name))
    prefix = subscriptions.topic_source(call.arn.name) + "/"
    for subscription in list(state.subscriptions.values(prefix)):
        subscriptions.delete(transaction, subscription)
    transaction.put(state.topics, call.arn.name, None)
    return None


def list_topics(transaction: Transaction, call: Call) -> Result:
    """List the project's topics in the order of their names."""
    call.authorize(None)
    topics, token = page(transaction.state.topics.items(after=call.after()))
    arns = [{"TopicArn": str(call.arn._replace(name=topic.name))} for topic in topics]
    return {"Topics": arns, "NextToken": token}


def get_attributes(transaction: Transaction, call: Call) -> Result:
    """Return a topic's attributes."""
    topic = call.topic(transaction)
    counts = Counter(map(status_of, subscriptions_of(transaction, topic)))
    attributes = {
        "TopicArn": str(call.arn),
        "Owner": call.arn.account,
        "DisplayName": "",
        **{f"Subscriptions{name}": str(counts[name]) for name in ("Confirmed", "Pending", DELETED)},
        **({"FifoTopic": "true", "ContentBasedDeduplication": "false"} if topic.fifo else {}),
        **{name: value for name, value in topic.attributes.items() if name != PRINCIPAL_IDS},
        POLICY: _policy_text(call, topic),
        "EffectiveDeliveryPolicy": delivery_policy.effective_for_topic(
            setting(topic, "DeliveryPolicy")
        ),
    }
    return attributes_result(attributes)


def set_attributes(transaction: Transaction, call: Call, policy: Mapping[str, str]) -> Result:
    """Change one attribute. An empty value restores the default."""
    topic = _with_attributes(call.topic(transaction), call.attributes(), policy)
    _store(transaction, topic)
    check_large_messages(transaction, topic)
    return None


def check_large_messages(transaction: Transaction, topic: Topic) -> None:
    """Raise if a topic accepts larger messages than its subscriptions permit."""
    if int(setting(topic, "MaximumMessageSize")) <= MESSAGE_BYTES_DEFAULT:
        return
    protocols = [subscription.protocol for subscription in subscriptions_of(transaction, topic)]
    if len(protocols) > LARGE_TOPIC_SUBSCRIPTIONS_MAX or set(protocols) - {"sqs"}:
        raise invalid(
            f"MaximumMessageSize Reason: Above {MESSAGE_BYTES_DEFAULT} bytes, a topic can have at "
            f"most {LARGE_TOPIC_SUBSCRIPTIONS_MAX} subscriptions, all with the protocol sqs"
        )


def subscriptions_of(transaction: Transaction, topic: Topic) -> list[Subscription]:
    """Return a topic's subscriptions in any status."""
    return list(subscriptions.listing(transaction, subscriptions.topic_source(topic.name)))


def status_of(subscription: Subscription) -> str:
    """Return "Confirmed", "Pending" or "Deleted"."""
    if subscription.confirmed:
        return "Confirmed"
    return DELETED if DELETED in subscription.attributes else "Pending"


def edited_policy(transaction: Transaction, call: Call) -> str:
    """Return the text of a topic's policy after AddPermission or RemovePermission."""
    document = json.loads(_policy_text(call, call.topic(transaction)))
    label, statements = required(call.form, "Label"), document["Statement"]
    statements = statements if isinstance(statements, list) else [statements]
    others = [statement for statement in statements if statement.get("Sid") != label]
    if call.action == "AddPermission":
        if others != statements:
            raise invalid("Statement already exists")
        others.append(_permission(call, label))
    return json.dumps(document | {"Statement": others}, separators=(",", ":")) if others else ""


def store_edited_policy(transaction: Transaction, call: Call, policy: Mapping[str, str]) -> Result:
    """Store the validated result of `edited_policy`, unless the policy has changed since."""
    if edited_policy(transaction, call) != policy[POLICY]:
        raise QueryFault("ConcurrentAccess", "The policy was changed concurrently. Retry.")
    _store(transaction, _with_attributes(call.topic(transaction), {}, policy))
    return None


def tag(transaction: Transaction, call: Call) -> Result:
    """Add tags, or replace their values."""
    topic = call.topic(transaction)
    _store(transaction, replace(topic, tags=_merged_tags(topic.tags, call)))
    return {}


def untag(transaction: Transaction, call: Call) -> Result:
    """Remove tags."""
    topic, removed = call.topic(transaction), items(call.form.get("TagKeys"))
    tags = {key: value for key, value in topic.tags.items() if key not in removed}
    _store(transaction, replace(topic, tags=tags))
    return {}


def list_tags(transaction: Transaction, call: Call) -> Result:
    """Return a topic's tags."""
    tags = call.topic(transaction).tags
    return {"Tags": [{"Key": key, "Value": value} for key, value in tags.items()]}


def _store(transaction: Transaction, topic: Topic) -> None:
    transaction.put(transaction.state.topics, topic.name, topic)


def _merged_tags(current: Mapping[str, str], call: Call) -> dict[str, str]:
    added = pairs(call.form.get("Tags"), "Key", "Value")
    if len(added) < len(items(call.form.get("Tags"))):
        raise invalid("Duplicated keys are not allowed.")
    return merge_tags(current, added)


def _with_attributes(
    topic: Topic, requested: Mapping[str, str], policy: Mapping[str, str]
) -> Topic:
    checked = {name: _checked(topic, name, value) for name, value in requested.items()}
    merged = {**topic.attributes, **checked, **policy}
    return replace(topic, attributes={name: value for name, value in merged.items() if value})


def _checked(topic: Topic, name: str, value: str) -> str:
    if _UNSUPPORTED.fullmatch(name):
        if value not in {"", "0", "{}"}:  # Terraform sends these values to disable a feature.
            raise invalid(f"Attributes Reason: {name} is not supported")
        return ""
    if name in _FIFO_ONLY and not topic.fifo:
        if value.lower() not in {"", "false"}:
            raise invalid(f"Attributes Reason: {name} can only be set for FIFO topics")
        return ""
    if name == "ContentBasedDeduplication":
        return boolean(f"Attributes Reason: {name}", value)
    if name == "DeliveryPolicy":
        delivery_policy.effective_for_topic(value)
    elif name != POLICY and name not in _PATTERNS:
        raise invalid("AttributeName")
    elif name != POLICY and not _PATTERNS[name].fullmatch(value):
        raise invalid(f"Attributes Reason: {name}: Invalid or unsupported value [{value[:256]}]")
    if name == "MaximumMessageSize" and value and not 1024 <= int(value) <= MESSAGE_BYTES_MAX:
        raise invalid(f"Attributes Reason: {name} must be between 1024 and {MESSAGE_BYTES_MAX}")
    return value


def _policy_text(call: Call, topic: Topic) -> str:
    statement = {
        "Sid": "__default_statement_ID",
        "Effect": "Allow",
        "Principal": {"AWS": "*"},
        "Action": [f"SNS:{action}" for action in _DEFAULT_POLICY_ACTIONS],
        "Resource": str(call.arn),
        "Condition": {"StringEquals": {"AWS:SourceOwner": call.arn.account}},
    }
    default = {"Version": "2008-10-17", "Id": "__default_policy_ID", "Statement": [statement]}
    return topic.attributes.get(POLICY) or json.dumps(default, separators=(",", ":"))


def _permission(call: Call, label: str) -> dict[str, Any]:
    accounts, actions = items(call.form.get("AWSAccountId")), items(call.form.get("ActionName"))
    if not _LABEL.fullmatch(label):
        raise invalid("Label")
    if not accounts or not all(ACCOUNT_NUMBER.fullmatch(str(number)) for number in accounts):
        raise invalid("AWSAccountId")
    if not actions or not set(map(str, actions)) <= {*_DEFAULT_POLICY_ACTIONS, "Receive"}:
        raise invalid("Policy statement action out of service scope!")
    principals = [f"arn:aws:iam::{number}:root" for number in accounts]
    names = [f"SNS:{action}" for action in actions]
    return {
        "Sid": label,
        "Effect": "Allow",
        "Principal": {"AWS": principals if len(principals) > 1 else principals[0]},
        "Action": names if len(names) > 1 else names[0],
        "Resource": str(call.arn),
    }
