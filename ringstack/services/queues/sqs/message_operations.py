"""The SQS operations that send, receive and delete messages, singly and in batches."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

from core.api.query_protocol import QueryFault
from core.errors import Refused
from ringstack.services.queues.aws import message_attributes
from ringstack.services.queues.aws.accounts import Arn
from ringstack.services.queues.aws.message_attributes import (
    ALLOWED_CHARACTERS,
    attributes_md5,
    attributes_size,
)
from ringstack.services.queues.aws.protocol import invalid_value
from ringstack.services.queues.engine import messages, subscriptions
from ringstack.services.queues.engine.messages import VISIBILITY_S_MAX, Outgoing, Received
from ringstack.services.queues.engine.payload import Attribute, Payload, encode_payload
from ringstack.services.queues.engine.records import MESSAGE_BYTES_MAX, Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sqs.attributes import DELAY_S_MAX, WAIT_S_MAX
from ringstack.services.queues.sqs.call import Call
from ringstack.services.queues.sqs.wire import (
    Parameters,
    Result,
    invalid_parameter,
    missing,
    query_code,
    sqs_fault,
)

BATCH_SIZE_MAX = 10
TRACE_HEADER = "AWSTraceHeader"
TRACE_HEADER_BYTES_MAX = 4096
ATTRIBUTE_FILTERS_MAX = 100
SEQUENCE_OFFSET = 10**19  # Gives all sequence numbers twenty digits, so that they sort as text.
SEND_PARAMETERS = (
    "MessageBody DelaySeconds MessageAttributes MessageSystemAttributes MessageDeduplicationId "
    "MessageGroupId"
)
_ENTRY_ID = re.compile(r"[A-Za-z0-9_-]{1,80}")
_WRONG_QUEUE_TYPE = "The request include parameter that is not valid for this queue type."
# The engine's errors that SQS reports as an invalid parameter.
_HANDLE_ERRORS = frozenset({"ReceiptHandleExpired", "MessageDoesNotExist"})

# A validated request or batch entry, which runs on the queue.
Step = Callable[[Transaction, Queue], Result]


@dataclass(slots=True)
class _Send:
    """The step that sends a message. `size` is the size in bytes that SQS limits."""

    outgoing: Outgoing
    body: bytes
    size: int
    digests: dict[str, str]

    def check_queue_type(self, queue: Queue) -> None:
        outgoing = self.outgoing
        if not queue.fifo:
            if outgoing.deduplication_id:
                name, value = "MessageDeduplicationId", outgoing.deduplication_id
                raise invalid_parameter(name, value, _WRONG_QUEUE_TYPE)
        elif not outgoing.group:
            raise missing("MessageGroupId")
        elif outgoing.delay_s:
            raise invalid_parameter("DelaySeconds", outgoing.delay_s, _WRONG_QUEUE_TYPE)
        elif not outgoing.deduplication_id and not queue.content_deduplication:
            raise invalid_value(
                "The queue should either have ContentBasedDeduplication enabled or "
                "MessageDeduplicationId provided explicitly"
            )

    def __call__(self, transaction: Transaction, queue: Queue) -> Result:
        self.check_queue_type(queue)
        if self.size > queue.message_bytes_max:
            raise invalid_value(
                "One or more parameters are invalid. Reason: Message must be shorter than "
                f"{queue.message_bytes_max} bytes."
            )
        outgoing = self.outgoing
        if queue.fifo:
            identifier = outgoing.deduplication_id or hashlib.sha256(self.body).hexdigest()
            outgoing = outgoing._replace(deduplication_id=identifier, delay_s=None)
        sent = subscriptions.post(transaction, queue, outgoing)
        result = {"MessageId": sent.message_id, **self.digests}
        if queue.fifo:
            result["SequenceNumber"] = str(SEQUENCE_OFFSET + sent.sequence)
        return result


def _md5(data: bytes) -> str:
    return hashlib.md5(data, usedforsecurity=False).hexdigest()


def _token(parameters: Parameters, name: str) -> str:
    value = parameters.text(name)
    if value is not None and not message_attributes.is_valid_token(value):
        reason = (
            f"{name} can only include alphanumeric and punctuation characters. 1 to 128 in length."
        )
        raise invalid_parameter(name, value, reason)
    return value or ""


def _parse_send(call: Call, parameters: Parameters) -> _Send:
    text = parameters.required("MessageBody")
    if message_attributes.has_invalid_characters(text):
        raise QueryFault(
            "InvalidMessageContents",
            f"Invalid characters found. Valid unicode characters are {ALLOWED_CHARACTERS}",
        )
    body, trace_header = text.encode(), (call.request.header("x-amzn-trace-id") or "").encode()
    digests = {"MD5OfMessageBody": _md5(body)}
    if attributes := message_attributes.parse_attributes(parameters.mapping("MessageAttributes")):
        digests["MD5OfMessageAttributes"] = attributes_md5(attributes)
    if raw_system := parameters.mapping("MessageSystemAttributes"):
        system = message_attributes.parse_attributes(raw_system)
        if system.keys() != {TRACE_HEADER} or system[TRACE_HEADER].data_type != "String":
            raise invalid_value(f"The only message system attribute is the String {TRACE_HEADER}.")
        trace_header = system[TRACE_HEADER].value
        digests["MD5OfMessageSystemAttributes"] = attributes_md5(system)
    if len(trace_header) > TRACE_HEADER_BYTES_MAX:
        raise invalid_value(f"{TRACE_HEADER} must not exceed {TRACE_HEADER_BYTES_MAX} bytes.")
    route = call.request.header(subscriptions.ROUTE_HEADER)
    payload = Payload(
        text,
        attributes,
        sender=call.caller.sender_id,
        trace_header=trace_header.decode(),
        route=subscriptions.parse_route(route) if route else (),
    )
    outgoing = Outgoing(
        encode_payload(payload),
        parameters.integer("DelaySeconds", 0, DELAY_S_MAX),
        _token(parameters, "MessageGroupId"),
        _token(parameters, "MessageDeduplicationId"),
    )
    return _Send(outgoing, body, len(body) + attributes_size(attributes), digests)


def _handle_step(handle: str, visibility_s: int | None = None) -> Step:
    """Return the step that deletes a message, or changes its visibility timeout."""

    def step(transaction: Transaction, queue: Queue) -> None:
        try:
            if visibility_s is None:
                messages.delete(transaction, queue, handle)
            else:
                messages.change_visibility(transaction, queue, handle, visibility_s)
        except Refused as error:
            if error.code in _HANDLE_ERRORS:
                raise invalid_parameter("ReceiptHandle", handle, error.message) from None
            if error.code == "VisibilityTimeoutTooLong":
                raise invalid_parameter("VisibilityTimeout", visibility_s, error.message) from None
            raise

    return step


def _parse_delete(parameters: Parameters) -> Step:
    return _handle_step(parameters.required("ReceiptHandle"))


def _parse_change(parameters: Parameters) -> Step:
    if (visibility_s := parameters.integer("VisibilityTimeout", 0, VISIBILITY_S_MAX)) is None:
        raise missing("VisibilityTimeout")
    return _handle_step(parameters.required("ReceiptHandle"), visibility_s)


async def _run(call: Call, action: str, step: Step) -> Result:
    target = await call.target()
    return await target.project.run(lambda t: step(t, target.open(t, action)))


async def send_message(call: Call) -> Result:
    """Send a message."""
    return await _run(call, "SendMessage", _parse_send(call, call.parameters))


async def delete_message(call: Call) -> Result:
    """Delete a received message."""
    return await _run(call, "DeleteMessage", _parse_delete(call.parameters))


async def change_message_visibility(call: Call) -> Result:
    """Change the visibility timeout of a received message."""
    return await _run(call, "ChangeMessageVisibility", _parse_change(call.parameters))


class _Batch:
    """The step that runs the entries of a batch, each of which may fail alone."""

    def __init__(
        self, call: Call, action: str, names: str, parse: Callable[[Parameters], Step]
    ) -> None:
        entries = [Parameters(entry) for entry in call.parameters.members("Entries", dict)]
        if not entries:
            text = f"There should be at least one {action}BatchRequestEntry in the request."
            raise QueryFault("EmptyBatchRequest", text)
        if len(entries) > BATCH_SIZE_MAX:
            raise QueryFault(
                "TooManyEntriesInBatchRequest",
                f"Maximum number of entries per request are {BATCH_SIZE_MAX}. You have sent "
                f"{len(entries)}.",
            )
        self.steps: dict[str, Step] = {}
        self._invalid: dict[str, Refused] = {}
        for entry in entries:
            entry.check_names(["Id", *names.split()])
            if not _ENTRY_ID.fullmatch(entry_id := entry.text("Id") or ""):
                raise QueryFault(
                    "InvalidBatchEntryId",
                    "A batch entry id can only contain alphanumeric characters, hyphens and "
                    "underscores. It can be at most 80 letters long.",
                )
            if entry_id in self.steps or entry_id in self._invalid:
                raise QueryFault("BatchEntryIdsNotDistinct", f"Id {entry_id} repeated.")
            try:
                self.steps[entry_id] = parse(entry)
            except Refused as error:
                self._invalid[entry_id] = error

    def __call__(self, transaction: Transaction, queue: Queue) -> Result:
        successful, errors = [], dict(self._invalid)
        for entry_id, step in self.steps.items():
            try:
                with transaction.savepoint():
                    successful.append({"Id": entry_id, **(step(transaction, queue) or {})})
            except Refused as error:
                errors[entry_id] = error
        failed = [
            {"Id": key, "SenderFault": True, "Code": query_code(f.code), "Message": f.message}
            for key, f in zip(errors, map(sqs_fault, errors.values()), strict=True)
        ]
        return {"Successful": successful, "Failed": failed}


async def send_message_batch(call: Call) -> Result:
    """Send up to ten messages. An entry that does not suit the queue's type fails the request."""
    batch = _Batch(call, "SendMessage", SEND_PARAMETERS, lambda entry: _parse_send(call, entry))
    sends = [step for step in batch.steps.values() if isinstance(step, _Send)]
    if (size := sum(send.size for send in sends)) > MESSAGE_BYTES_MAX:
        raise QueryFault(
            "BatchRequestTooLong",
            f"Batch requests cannot be longer than {MESSAGE_BYTES_MAX} bytes. You have sent "
            f"{size} bytes.",
        )

    def send_all(transaction: Transaction, queue: Queue) -> Result:
        try:
            for send in sends:
                send.check_queue_type(queue)
        except QueryFault as fault:  # In a batch, SQS uses this code for a missing parameter too.
            raise invalid_value(fault.message) from None
        return batch(transaction, queue)

    return await _run(call, "SendMessage", send_all)


async def delete_message_batch(call: Call) -> Result:
    """Delete up to ten messages."""
    action = "DeleteMessage"
    return await _run(call, action, _Batch(call, action, "ReceiptHandle", _parse_delete))


async def change_message_visibility_batch(call: Call) -> Result:
    """Change the visibility timeouts of up to ten messages."""
    action, names = "ChangeMessageVisibility", "ReceiptHandle VisibilityTimeout"
    return await _run(call, action, _Batch(call, action, names, _parse_change))


async def receive_message(call: Call) -> Result:
    """Receive up to ten messages, with the wait time of the request or else of the queue."""
    parameters, target = call.parameters, await call.target()
    limit = parameters.integer("MaxNumberOfMessages", 1, BATCH_SIZE_MAX) or 1
    visibility_s = parameters.integer("VisibilityTimeout", 0, VISIBILITY_S_MAX)
    wait_s = parameters.integer("WaitTimeSeconds", 0, WAIT_S_MAX)
    attempt_id = _token(parameters, "ReceiveRequestAttemptId")
    system_names = {
        *parameters.members("AttributeNames", str),
        *parameters.members("MessageSystemAttributeNames", str),
    }
    if len(filters := parameters.members("MessageAttributeNames", str)) > ATTRIBUTE_FILTERS_MAX:
        raise invalid_value(
            f"MessageAttributeNames can have at most {ATTRIBUTE_FILTERS_MAX} names."
        )
    queue = Queue("")

    def receive(transaction: Transaction) -> list[Received]:
        nonlocal queue
        queue = target.open(transaction, "ReceiveMessage")
        timeout_s = queue.visibility_s if visibility_s is None else visibility_s
        attempt = attempt_id if queue.fifo else ""
        return messages.receive(transaction, queue, limit, timeout_s, attempt)

    received = await target.project.poll(receive, target.arn.name, wait_s or 0)
    if not received and wait_s is None and queue.wait_s:
        received = await target.project.poll(receive, target.arn.name, queue.wait_s)
    payloads = await target.project.payloads([item.message for item in received])
    rendered = []
    for item, payload in zip(received, payloads, strict=True):
        if payload is not None:
            system = _system_attributes(target.arn, queue, item, payload) if system_names else {}
            if "All" not in system_names:
                system = {name: value for name, value in system.items() if name in system_names}
            rendered.append(_render(item, payload, system, filters))
    return {"Messages": rendered} if rendered else {}


def _system_attributes(arn: Arn, queue: Queue, item: Received, payload: Payload) -> dict[str, str]:
    message = item.message
    source_arn = message.source_queue and str(arn._replace(name=message.source_queue))
    values = {
        "SenderId": payload.sender or arn.account,
        "SentTimestamp": str(message.sent_ms),
        "ApproximateReceiveCount": str(message.receive_count),
        "ApproximateFirstReceiveTimestamp": str(message.first_received_ms),
        "SequenceNumber": str(SEQUENCE_OFFSET + message.sequence) if queue.fifo else "",
        "MessageDeduplicationId": message.deduplication_id,
        "MessageGroupId": message.group,
        TRACE_HEADER: payload.trace_header,
        "DeadLetterQueueSourceArn": source_arn,
    }
    return {name: value for name, value in values.items() if value}


def _render(
    item: Received, payload: Payload, system: dict[str, str], filters: Collection[str]
) -> dict[str, Any]:
    rendered: dict[str, Any] = {
        "MessageId": item.message_id,
        "ReceiptHandle": item.receipt_handle,
        "MD5OfBody": _md5(payload.body.encode()),
        "Body": payload.body,
    }
    if system:
        rendered["Attributes"] = system
    selected = {
        name: attribute
        for name, attribute in payload.attributes.items()
        if any(_matches(pattern, name) for pattern in filters)
    }
    if selected:
        rendered["MD5OfMessageAttributes"] = attributes_md5(selected)
        rendered["MessageAttributes"] = {name: _value_of(selected[name]) for name in selected}
    return rendered


def _matches(pattern: str, name: str) -> bool:
    """Match an item of `MessageAttributeNames`: a name, `PREFIX.*`, `All` or `*`."""
    return pattern in {name, "All", "*"} or (
        pattern.endswith(".*") and name.startswith(pattern[:-2])
    )


def _value_of(attribute: Attribute) -> dict[str, str]:
    if attribute.data_type.startswith("Binary"):
        encoded = base64.b64encode(attribute.value).decode()
        return {"BinaryValue": encoded, "DataType": attribute.data_type}
    return {"StringValue": attribute.value.decode(), "DataType": attribute.data_type}
