"""The validation of the messages in Publish and PublishBatch requests."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from core.api.query_protocol import QueryFault
from core.decoding import DECODE_ERRORS
from ringstack.services.queues.aws import message_attributes
from ringstack.services.queues.aws.protocol import items, pairs
from ringstack.services.queues.engine.payload import Attribute
from ringstack.services.queues.engine.records import Topic
from ringstack.services.queues.sns import topics
from ringstack.services.queues.sns.call import text
from ringstack.services.queues.sns.errors import invalid, parse_json

BATCH_ENTRIES_MAX = 10
ATTRIBUTES_MAX = 100
NUMBER_ARRAY = "Number.Array"
_SUBJECT = re.compile(r"[^\x00-\x1f\x7f-\x9f]{1,100}")
_BATCH_ID = re.compile(r"[A-Za-z0-9_-]{1,80}")


class Draft(msgspec.Struct, frozen=True):
    """A message to publish. `by_protocol` has the texts of `MessageStructure=json`."""

    message: str
    subject: str = ""
    attributes: dict[str, Attribute] = {}
    by_protocol: dict[str, str] = {}
    group: str = ""
    deduplication_id: str = ""

    def text_for(self, protocol: str) -> str:
        """Return the message that subscribers with a protocol receive."""
        return self.by_protocol.get(protocol, self.by_protocol.get("default", self.message))

    def deduplication_key(self) -> str:
        """Return the explicit deduplication ID, or the one that is based on the content."""
        return self.deduplication_id or hashlib.sha256(self.message.encode()).hexdigest()


def parse(form: Mapping[str, Any]) -> Draft:
    """Return the message of a Publish request or of a batch entry, or raise QueryFault."""
    message, subject = text(form, "Message"), text(form, "Subject")
    if not message:
        raise invalid("Empty message")
    if "Subject" in form and not _SUBJECT.fullmatch(subject):
        raise invalid("Subject")
    for name in ("MessageGroupId", "MessageDeduplicationId"):
        if name in form and not message_attributes.is_valid_token(text(form, name)):
            raise invalid(f"{name} Reason: Must be 1 to 128 alphanumeric or punctuation characters")
    return Draft(
        message,
        subject,
        _attributes(pairs(form.get("MessageAttributes"), "Name", "Value")),
        _by_protocol(message, text(form, "MessageStructure")),
        text(form, "MessageGroupId"),
        text(form, "MessageDeduplicationId"),
    )


def parse_batch(form: Mapping[str, Any]) -> dict[str, Draft]:
    """Return the messages of a PublishBatch request by their IDs, or raise QueryFault."""
    entries = items(form.get("PublishBatchRequestEntries"))
    if not entries:
        raise QueryFault("EmptyBatchRequest", "The batch request doesn't contain any entries.")
    if len(entries) > BATCH_ENTRIES_MAX:
        raise QueryFault(
            "TooManyEntriesInBatchRequest",
            "The batch request contains more entries than permissible.",
        )
    ids = [text(entry, "Id") if isinstance(entry, dict) else "" for entry in entries]
    if not all(map(_BATCH_ID.fullmatch, ids)):
        raise QueryFault(
            "InvalidBatchEntryId",
            "The Id of a batch entry in a batch request must consist of 1 to 80 alphanumeric "
            "characters, hyphens and underscores.",
        )
    if len(set(ids)) < len(ids):
        raise QueryFault(
            "BatchEntryIdsNotDistinct", "Two or more batch entries in the request have the same Id."
        )
    return dict(zip(ids, map(parse, entries), strict=True))


def check(drafts: Sequence[Draft], topic: Topic) -> None:
    """Raise QueryFault unless the messages fit a topic's type and size limit."""
    size_bytes = sum(
        len(draft.message.encode()) + message_attributes.attributes_size(draft.attributes)
        for draft in drafts
    )
    if size_bytes > int(topics.setting(topic, "MaximumMessageSize")):
        if len(drafts) == 1:
            raise invalid("Message too long")
        raise QueryFault(
            "BatchRequestTooLong",
            "The length of all the messages put together is more than the limit.",
        )
    by_content = topics.setting(topic, "ContentBasedDeduplication") == "true"
    for draft in drafts:
        if topic.fifo and not draft.group:
            raise invalid("The MessageGroupId parameter is required for FIFO topics")
        if topic.fifo and not draft.deduplication_id and not by_content:
            raise invalid(
                "The topic should either have ContentBasedDeduplication enabled or "
                "MessageDeduplicationId provided explicitly"
            )
        if draft.deduplication_id and not topic.fifo:
            raise invalid(
                "MessageDeduplicationId Reason: The request includes MessageDeduplicationId "
                "parameter that is not valid for this topic type"
            )


def _attributes(raw: Mapping[str, Any]) -> dict[str, Attribute]:
    if len(raw) > ATTRIBUTES_MAX:
        raise _invalid_value(f"A message can have at most {ATTRIBUTES_MAX} attributes.")
    attributes: dict[str, Attribute] = {}
    for name, value in raw.items():
        if not name.isascii():  # Only SQS accepts other letters.
            raise _invalid_value(f"The message attribute name '{name[:256]}' is not ASCII.")
        is_numbers = isinstance(value, dict) and value.get("DataType") == NUMBER_ARRAY
        try:
            attributes |= message_attributes.parse_attributes(
                {name: value | {"DataType": "String.Array"} if is_numbers else value}
            )
        except QueryFault as fault:
            raise _invalid_value(fault.message) from None
        if is_numbers:
            attributes[name] = _number_array(name, attributes[name].value)
    return attributes


def _number_array(name: str, value: bytes) -> Attribute:
    try:
        msgspec.json.decode(value, type=list[float])
    except DECODE_ERRORS:
        raise _invalid_value(
            f"The message attribute '{name}' is not an array of numbers."
        ) from None
    return Attribute(NUMBER_ARRAY, value)


def _invalid_value(message: str) -> QueryFault:
    return QueryFault("ParameterValueInvalid", message)


def _by_protocol(message: str, structure: str) -> dict[str, str]:
    if not structure:
        return {}
    if structure != "json":
        raise invalid("MessageStructure")
    document = parse_json(message)
    if not isinstance(document, dict):
        raise invalid("Message Structure - JSON message body failed to parse")
    if not isinstance(document.get("default"), str):
        raise invalid("Message Structure - No default entry in JSON message body")
    return {key: value for key, value in document.items() if isinstance(value, str)}
