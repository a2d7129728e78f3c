"""The attributes of a queue: their validation, and their mapping to the engine's record.

Reference: Amazon SQS API Reference, "SetQueueAttributes" and "GetQueueAttributes".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated, Any, Literal

import msgspec
from msgspec.structs import replace

from core.api.query_protocol import QueryFault
from core.aws.accounts import Accounts
from core.decoding import DECODE_ERRORS
from core.errors import Refused
from ringstack.services.queues.aws.accounts import Arn, parse_arn
from ringstack.services.queues.aws.authorization import POLICY, PRINCIPAL_IDS, policy_attributes
from ringstack.services.queues.engine import messages, queues
from ringstack.services.queues.engine.records import MESSAGE_BYTES_MAX, RETENTION_S_MAX, Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sqs.wire import invalid_parameter

DELAY_S_MAX = 900
WAIT_S_MAX = 20
RECEIVE_COUNT_MAX = 1000
REDRIVE_POLICY = "RedrivePolicy"
ALLOW_POLICY = "RedriveAllowPolicy"
KEY_REUSE = "KmsDataKeyReusePeriodSeconds"
_DIGITS = re.compile(r"[0-9]{1,10}")

# The field of `Queue` and the range of each numeric attribute.
_NUMBERS = {
    "DelaySeconds": ("delay_s", 0, DELAY_S_MAX),
    "MaximumMessageSize": ("message_bytes_max", 1024, MESSAGE_BYTES_MAX),
    "MessageRetentionPeriod": ("retention_s", 60, RETENTION_S_MAX),
    "ReceiveMessageWaitTimeSeconds": ("wait_s", 0, WAIT_S_MAX),
    "VisibilityTimeout": ("visibility_s", 0, messages.VISIBILITY_S_MAX),
}
_CHOICES = {
    "ContentBasedDeduplication": ("false", "true"),
    "DeduplicationScope": ("queue", "messageGroup"),
    "FifoQueue": ("false", "true"),
    "FifoThroughputLimit": ("perQueue", "perMessageGroupId"),
    "SqsManagedSseEnabled": ("false", "true"),
}
_FIFO_ONLY = _CHOICES.keys() - {"SqsManagedSseEnabled"}
_WRITABLE = frozenset(
    {*_NUMBERS, *_CHOICES, POLICY, REDRIVE_POLICY, ALLOW_POLICY, KEY_REUSE, "KmsMasterKeyId"}
)


class _RedrivePolicy(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    dead_letter_target_arn: str | None = None
    max_receive_count: int | str | None = None


class _AllowPolicy(msgspec.Struct, rename="camel", forbid_unknown_fields=True, omit_defaults=True):
    redrive_permission: Literal["allowAll", "denyAll", "byQueue"]
    source_queue_arns: Annotated[list[str], msgspec.Meta(max_length=10)] = []


async def parse_changes(accounts: Accounts, raw: Mapping[str, Any]) -> dict[str, str]:
    """Return submitted attributes in their stored form, or raise QueryFault.

    `apply_changes` makes the checks that depend on the queue.
    """
    changes = {name: _normalized(name, value) for name, value in raw.items()}
    if POLICY in changes:
        try:
            changes |= await policy_attributes(accounts, changes[POLICY], "sqs")
        except Refused as error:
            raise _invalid(POLICY, error.message) from None
        changes[POLICY] = changes[POLICY] and msgspec.json.format(changes[POLICY], indent=-1)
    return changes


def apply_changes(
    transaction: Transaction, arn: Arn, queue: Queue, changes: Mapping[str, str]
) -> Queue:
    """Return a queue's record with the result of `parse_changes`, or raise QueryFault."""
    stored = dict(queue.attributes)
    fields: dict[str, Any] = {}
    for name, value in changes.items():
        if name in _FIFO_ONLY and not queue.fifo:
            raise _unknown(name)
        if name in _NUMBERS:
            fields[_NUMBERS[name][0]] = int(value)
        elif name == "FifoQueue":
            if queue.fifo != (value == "true"):
                raise _invalid(name, "Modifying queue type is not supported.")
        elif name == "ContentBasedDeduplication":
            fields["content_deduplication"] = value == "true"
        elif name == "DeduplicationScope":
            fields["deduplicates_by_group"] = value == "messageGroup"
        elif name == REDRIVE_POLICY:
            target = _dead_letter_target(transaction, arn, queue, value) if value else ("", 0)
            fields["dead_letter_queue"], fields["max_receive_count"] = target
        elif value:
            stored[name] = value
        else:
            stored.pop(name, None)
    changed = replace(queue, attributes=stored, **fields)
    is_per_group = stored.get("FifoThroughputLimit") == "perMessageGroupId"
    if is_per_group and not changed.deduplicates_by_group:
        reason = "perMessageGroupId requires the DeduplicationScope messageGroup."
        raise _invalid("FifoThroughputLimit", reason)
    return changed


def settings_of(arn: Arn, queue: Queue) -> dict[str, str]:
    """Return a queue's writable attributes."""
    values = {name: str(getattr(queue, field)) for name, (field, _, _) in _NUMBERS.items()}
    values["SqsManagedSseEnabled"] = "true"
    if queue.fifo:
        values["FifoQueue"] = "true"
        values["ContentBasedDeduplication"] = str(queue.content_deduplication).lower()
        values["DeduplicationScope"] = "messageGroup" if queue.deduplicates_by_group else "queue"
        values["FifoThroughputLimit"] = "perQueue"
    if queue.dead_letter_queue and queue.max_receive_count:  # Zaqar can set only one of them.
        target_arn = str(arn._replace(name=queue.dead_letter_queue))
        redrive_policy = _RedrivePolicy(target_arn, queue.max_receive_count)
        values[REDRIVE_POLICY] = msgspec.json.encode(redrive_policy).decode()
    return values | {name: text for name, text in queue.attributes.items() if name != PRINCIPAL_IDS}


def select(transaction: Transaction, arn: Arn, queue: Queue, names: list[str]) -> dict[str, str]:
    """Return the named attributes that a queue has, or raise InvalidAttributeName."""
    counts = messages.counts(transaction, queue)
    values = settings_of(arn, queue) | {
        "QueueArn": str(arn),
        "ApproximateNumberOfMessages": str(counts.visible),
        "ApproximateNumberOfMessagesNotVisible": str(counts.in_flight),
        "ApproximateNumberOfMessagesDelayed": str(counts.delayed),
        "CreatedTimestamp": str(queue.created_ms // 1000),
        "LastModifiedTimestamp": str(queue.modified_ms // 1000),
    }
    for name in names:
        if name not in values and name not in _WRITABLE and name != "All":
            raise _unknown(name)
    return values if "All" in names else {name: values[name] for name in names if name in values}


def _normalized(name: str, value: object) -> str:
    if name not in _WRITABLE:
        raise _unknown(name)
    if not isinstance(value, str):
        raise _invalid(name)
    if name in _NUMBERS or name == KEY_REUSE:
        _, low, high = _NUMBERS.get(name, ("", 60, 86_400))
        if not _DIGITS.fullmatch(value) or not low <= int(value) <= high:
            raise _invalid(name)
        return str(int(value))
    if name in _CHOICES:
        choice = value.lower() if "true" in _CHOICES[name] else value
        if choice not in _CHOICES[name]:
            raise _invalid(name)
        return choice
    if name == "KmsMasterKeyId" and value:
        reason = "KMS keys are not supported. All messages are encrypted with the cloud's own keys."
        raise _invalid(name, reason)
    return _normalized_allow_policy(value) if name == ALLOW_POLICY and value else value


def _normalized_allow_policy(text: str) -> str:
    try:
        policy = msgspec.json.decode(text, type=_AllowPolicy)
    except DECODE_ERRORS as error:
        raise invalid_parameter(ALLOW_POLICY, text, f"{error}.") from None
    if (policy.redrive_permission == "byQueue") != bool(policy.source_queue_arns):
        reason = "sourceQueueArns is required for byQueue, and is not allowed otherwise."
        raise invalid_parameter(ALLOW_POLICY, text, reason)
    if not all(
        (arn := parse_arn(item)) and arn.service == "sqs" for item in policy.source_queue_arns
    ):
        raise invalid_parameter(ALLOW_POLICY, text, "Invalid value for sourceQueueArns.")
    return msgspec.json.encode(policy).decode()


def _dead_letter_target(
    transaction: Transaction, arn: Arn, queue: Queue, text: str
) -> tuple[str, int]:
    """Return the queue name and the `maxReceiveCount` of a redrive policy."""

    def invalid(reason: str) -> QueryFault:
        return invalid_parameter(REDRIVE_POLICY, text, reason)

    try:
        policy = msgspec.json.decode(text, type=_RedrivePolicy)
    except DECODE_ERRORS:
        raise invalid("Redrive policy is not a valid JSON map.") from None
    if policy.dead_letter_target_arn is None:
        raise invalid("Redrive policy does not contain mandatory attribute: deadLetterTargetArn.")
    if policy.max_receive_count is None:
        raise invalid("Redrive policy does not contain mandatory attribute: maxReceiveCount.")
    count = str(policy.max_receive_count)
    if not _DIGITS.fullmatch(count) or not 1 <= int(count) <= RECEIVE_COUNT_MAX:
        raise invalid(
            f"Invalid value for maxReceiveCount: {count[:100]}, valid values are from 1 to "
            f"{RECEIVE_COUNT_MAX} both inclusive."
        )
    target_arn = parse_arn(policy.dead_letter_target_arn)
    if target_arn is None or target_arn.service != "sqs" or target_arn == arn:
        raise invalid("Invalid value for deadLetterTargetArn.")
    if target_arn._replace(name=arn.name) != arn:
        raise invalid("Dead-letter target must be in the same account and region as the source.")
    if (target := queues.find(transaction, target_arn.name)) is None:
        raise invalid("Dead letter target does not exist.")
    if target.fifo != queue.fifo:
        raise invalid("Dead-letter queue must be same type of queue as the source.")
    if allow_text := target.attributes.get(ALLOW_POLICY):
        allowed = msgspec.json.decode(allow_text, type=_AllowPolicy)
        if allowed.redrive_permission != "allowAll" and str(arn) not in allowed.source_queue_arns:
            raise invalid(f"Queue {arn} is not allowed to use {target_arn} as a dead-letter queue.")
    return target.name, int(count)


def _unknown(name: str) -> QueryFault:
    return QueryFault("InvalidAttributeName", f"Unknown Attribute {name[:100]}.")


def _invalid(name: str, reason: str = "") -> QueryFault:
    text = f"Invalid value for the parameter {name}."
    return QueryFault("InvalidAttributeValue", f"{text} Reason: {reason}" if reason else text)
