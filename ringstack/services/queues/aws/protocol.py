"""The query protocol as SQS and SNS use it, and the translation of errors to AWS faults."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from core.api import query_protocol
from core.api.query_protocol import NUMBER, XML, QueryFault, element
from core.errors import Refused, RingstackError, Unavailable
from core.http.message import RETRY_AFTER, Request, Response
from ringstack.services.queues.throttle import Throttled

log = logging.getLogger("ringstack.queue")

REQUEST_ID = "x-amzn-RequestId"


def invalid_value(message: str) -> QueryFault:
    """Return an InvalidParameterValue fault."""
    return QueryFault("InvalidParameterValue", message)


def query_pairs(query: str) -> list[tuple[str, str]]:
    """Return the parameters of a query string. Of a repeated name, only the last one counts."""
    return list(query_protocol.fields(query).items()) if query else []


def parse_form(request: Request, body: bytes) -> dict[str, Any]:
    """Return the parameters of the query string and the body, nested by their dotted names.

    Raises:
        QueryFault: The parameters are malformed.
    """
    try:
        form = query_protocol.fields(body.decode())
    except UnicodeDecodeError:
        raise QueryFault("MalformedQueryString", "The request body is not UTF-8.") from None
    return query_protocol.nested(form | dict(query_pairs(request.query)))


def items(value: Any) -> list[Any]:
    """Return the list that a form gives as `NAME.N`, `NAME.member.N` or `NAME.entry.N`."""
    if isinstance(value, dict) and value.keys() == {"entry"}:
        value = value["entry"]
    if not value or isinstance(value, list):
        return value or []
    if not isinstance(value, dict) or not all(map(NUMBER.fullmatch, value)):
        raise QueryFault("MalformedInput", "The members of a list or map must be numbered.")
    return [value[number] for number in sorted(value, key=int)]


def pairs(value: Any, key: str = "key", value_name: str = "value") -> dict[str, Any]:
    """Return the map that a form gives as a list of entries. A missing value is empty."""
    entries = items(value)
    if not all(isinstance(entry, dict) and isinstance(entry.get(key), str) for entry in entries):
        raise QueryFault("MalformedInput", f"Each entry of a map requires a {key}.")
    return {entry[key]: entry.get(value_name, "") for entry in entries}


def xml_response(
    namespace: str, action: str, result: Mapping[str, Any] | None, request_id: str
) -> Response:
    """Return the response to a successful request."""
    document = query_protocol.success_document(namespace, action, result, request_id)
    return Response(200, [XML, (REQUEST_ID, request_id)], document)


def fault_of(error: RingstackError) -> QueryFault:
    """Return the fault for any error. The details of an internal error go only to the log."""
    if isinstance(error, QueryFault):
        return error
    if isinstance(error, Refused):
        return QueryFault(error.code, error.message)
    if isinstance(error, Throttled):
        return QueryFault("Throttled", error.message, 429)
    if isinstance(error, Unavailable):
        log.warning("a request failed: %s", error.message)
        return QueryFault("ServiceUnavailable", "The service is unavailable. Retry later.", 503)
    log.error("a request failed: %s: %s", error.code, error.message)
    return QueryFault("InternalFailure", "The request failed because of an internal error.", 500)


def party_of(fault: QueryFault) -> str:
    """Return the party at fault, as error responses name it."""
    return "Sender" if fault.status < 500 else "Receiver"


def error_headers(fault: QueryFault, request_id: str) -> list[tuple[str, str]]:
    """Return the headers that an error response has in every protocol."""
    return [(REQUEST_ID, request_id), *([RETRY_AFTER] if fault.status in {429, 503} else [])]


def xml_error(namespace: str, fault: QueryFault, request_id: str) -> Response:
    """Return the error response of the query protocol."""
    error = {"Type": party_of(fault), "Code": fault.code, "Message": fault.message}
    content = element("Error", error) + element("RequestId", request_id)
    document = f'<ErrorResponse xmlns="{namespace}">{content}</ErrorResponse>'
    return Response(fault.status, [XML, *error_headers(fault, request_id)], document.encode())
