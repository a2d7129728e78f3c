"""The two protocols of SQS. Operations see parameters and results only in their JSON form."""

from __future__ import annotations

import re
import reprlib
from collections.abc import Collection
from typing import Any, TypeVar

import msgspec

from core.api.body import has_too_many_values
from core.api.query_protocol import COMMON_PARAMETER, QueryFault, Repeated
from core.decoding import DECODE_ERRORS
from core.errors import RingstackError
from core.http.message import Request, Response
from ringstack.services.queues.aws import protocol
from ringstack.services.queues.aws.protocol import invalid_value

T = TypeVar("T")
Result = dict[str, Any] | None

NAMESPACE = "http://queue.amazonaws.com/doc/2012-11-05/"
TARGET_HEADER = b"x-amz-target"
_JSON = ("Content-Type", "application/x-amz-json-1.0")
_INTEGER = re.compile(r"-?[0-9]{1,18}")

# The query protocol's names of lists and maps, with their JSON names and the names of map keys.
_LISTS = {
    "AWSAccountId": "AWSAccountIds",
    "ActionName": "Actions",
    "AttributeName": "AttributeNames",
    "MessageAttributeName": "MessageAttributeNames",
    "MessageSystemAttributeName": "MessageSystemAttributeNames",
    "TagKey": "TagKeys",
    "Message": "Messages",
    "QueueUrl": "QueueUrls",
    "BatchResultErrorEntry": "Failed",
    "ListMessageMoveTasksResultEntry": "Results",
}
_MAPS = {
    "Attribute": ("Attributes", "Name"),
    "MessageAttribute": ("MessageAttributes", "Name"),
    "MessageSystemAttribute": ("MessageSystemAttributes", "Name"),
    "Tag": ("Tags", "Key"),
}
_LIST_ELEMENTS = {plural: name for name, plural in _LISTS.items()} | {"queueUrls": "QueueUrl"}
_MAP_ELEMENTS = {plural: (name, key) for name, (plural, key) in _MAPS.items()}

# The errors whose code in the query protocol starts with "AWS.SimpleQueueService.".
_PREFIXED_CODES = frozenset(
    {
        "BatchEntryIdsNotDistinct", "BatchRequestTooLong", "EmptyBatchRequest",
        "InvalidBatchEntryId", "MessageNotInflight", "NonExistentQueue",
        "TooManyEntriesInBatchRequest", "UnsupportedOperation",
    }
)  # fmt: skip
_QUERY_CODES = {"QueueDoesNotExist": "NonExistentQueue", "QueueNameExists": "QueueAlreadyExists"}
_JSON_TYPES = {
    "AccessDenied": "com.amazon.coral.service#AccessDeniedException",
    "InvalidParameterValue": "com.amazon.coral.service#InvalidParameterValueException",
    "MissingParameter": "com.amazon.coral.service#MissingRequiredParameterException",
}
# The SQS code and the status of errors from the shared code and the engine.
_TRANSLATED = {
    "Throttled": ("RequestThrottled", 400),
    "OverQuota": ("OverLimit", 403),
    "TagLimitExceeded": ("InvalidParameterValue", 400),
}


class Parameters:
    """The members of a request or a batch entry. A method raises QueryFault for a wrong type."""

    def __init__(self, values: dict[str, Any]) -> None:
        self.values = values

    def check_names(self, allowed: Collection[str]) -> None:
        """Reject a member that the operation does not have."""
        for name in self.values:
            if name not in allowed:
                raise invalid_value(f"The parameter {name[:100]} is not valid for this operation.")

    def text(self, name: str) -> str | None:
        """Return an optional string."""
        return self._typed(name, str)

    def required(self, name: str) -> str:
        """Return a string that must not be empty."""
        if not (value := self._typed(name, str)):
            raise missing(name)
        return value

    def integer(self, name: str, low: int, high: int) -> int | None:
        """Return an optional integer from `low` to `high`."""
        value = self.values.get(name)
        if isinstance(value, str) and _INTEGER.fullmatch(value):
            value = int(value)
        if value is not None and (type(value) is not int or not low <= value <= high):
            raise invalid_parameter(name, value, f"Must be between {low} and {high}, if provided.")
        return value

    def mapping(self, name: str) -> dict[str, Any]:
        """Return a map, which is empty by default."""
        return self._typed(name, dict) or {}

    def members(self, name: str, member_type: type[T]) -> list[T]:
        """Return a list, which is empty by default."""
        members = self._typed(name, list) or []
        if not all(isinstance(member, member_type) for member in members):
            raise invalid_value(f"A member of the parameter {name} has the wrong type.")
        return members

    def _typed(self, name: str, expected: type[T]) -> T | None:
        value = self.values.get(name)
        if value is not None and not isinstance(value, expected):
            raise invalid_value(f"The parameter {name} has the wrong type.")
        return value


def missing(name: str) -> QueryFault:
    """Return the fault for a missing parameter."""
    return QueryFault("MissingParameter", f"The request must contain the parameter {name}.")


def invalid_parameter(name: str, value: object, reason: str) -> QueryFault:
    """Return the fault for an invalid parameter, in the wording of SQS."""
    if isinstance(value, dict | list):
        value = reprlib.repr(value)  # It may be nested too deeply for `str`.
    return invalid_value(f"Value {value!s:.1024} for parameter {name} is invalid. Reason: {reason}")


def parse_request(request: Request, body: bytes) -> tuple[str, Parameters]:
    """Return a request's action and parameters, or raise QueryFault."""
    if (target := request.headers.get(TARGET_HEADER)) is not None:
        if has_too_many_values(body):
            raise QueryFault("SerializationException", "The request body has too many values.")
        try:
            values = msgspec.json.decode(body or b"{}", type=dict)
        except (ValueError, *DECODE_ERRORS):
            text = "The request body is not a valid JSON object."
            raise QueryFault("SerializationException", text) from None
        return target.decode("latin-1").removeprefix("AmazonSQS."), Parameters(values)
    form = protocol.parse_form(request, body)
    action = form.get("Action")
    if not action or not isinstance(action, str):
        raise QueryFault("MissingAction", "The request must contain the parameter Action.")
    form = {name: value for name, value in form.items() if not COMMON_PARAMETER.fullmatch(name)}
    return action, Parameters(_from_query(action, form))


def _from_query(action: str, form: dict[str, Any]) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for name, value in form.items():
        if name in _MAPS:
            plural, key = _MAPS[name]
            is_single = isinstance(value, dict) and key in value  # SQS allows `Attribute.Name`.
            entries = protocol.pairs([value] if is_single else value, key, "Value")
            values["tags" if (action, name) == ("CreateQueue", "Tag") else plural] = entries
        elif name in _LISTS and name != "QueueUrl":
            is_single = isinstance(value, str) and bool(value)
            values[_LISTS[name]] = protocol.items([value] if is_single else value)
        elif name == f"{action}RequestEntry":
            values["Entries"] = [
                _from_query(action, entry) if isinstance(entry, dict) else entry
                for entry in protocol.items(value)
            ]
        elif value or not (name in _LIST_ELEMENTS or name == "Entries"):  # Skip an empty list.
            values[name] = value
    return values


def _to_query(action: str, result: dict[str, Any]) -> dict[str, Any]:
    elements: dict[str, Any] = {}
    for name, value in result.items():
        if isinstance(value, dict):
            element, key = _MAP_ELEMENTS[name]
            elements[element] = Repeated({key: k, "Value": v} for k, v in value.items())
        elif isinstance(value, list):
            elements[_LIST_ELEMENTS.get(name, f"{action}ResultEntry")] = Repeated(
                _to_query(action, item) if isinstance(item, dict) else item for item in value
            )
        else:
            elements[name] = value
    return elements


def success_response(request: Request, action: str, result: Result) -> Response:
    """Return an operation's result in the request's protocol."""
    request_id = request.context["id"]
    if TARGET_HEADER in request.headers:
        headers = [_JSON, (protocol.REQUEST_ID, request_id)]
        return Response(200, headers, msgspec.json.encode(result or {}))
    elements = None if result is None else _to_query(action, result)
    return protocol.xml_response(NAMESPACE, action, elements, request_id)


def sqs_fault(error: RingstackError) -> QueryFault:
    """Return the fault for any error, with the name of its SQS error shape as the code."""
    fault = protocol.fault_of(error)
    code, status = _TRANSLATED.get(fault.code, (fault.code, fault.status))
    return QueryFault(code, fault.message, status)


def query_code(code: str) -> str:
    """Return an error's code in the query protocol, which JSON clients also report."""
    code = _QUERY_CODES.get(code, code)
    return f"AWS.SimpleQueueService.{code}" if code in _PREFIXED_CODES else code


def error_response(request: Request, error: RingstackError) -> Response:
    """Return an error in the request's protocol."""
    fault, request_id = sqs_fault(error), request.context["id"]
    code = query_code(fault.code)
    if TARGET_HEADER not in request.headers:
        fault.code = code
        return protocol.xml_error(NAMESPACE, fault, request_id)
    error_type = _JSON_TYPES.get(fault.code, f"com.amazonaws.sqs#{fault.code}")
    headers = [
        _JSON,
        ("x-amzn-query-error", f"{code};{protocol.party_of(fault)}"),
        *protocol.error_headers(fault, request_id),
    ]
    document = {"__type": error_type, "message": fault.message}
    return Response(fault.status, headers, msgspec.json.encode(document))
