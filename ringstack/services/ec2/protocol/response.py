"""EC2's XML responses and errors, written from the shapes of the service model."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping
from typing import Any

from core.api.fault import Fault
from core.api.query_protocol import QueryFault, element
from core.http.message import Response
from core.observability.request_scope import current_request_id
from core.timestamps import TimeFormat, parse_time
from ringstack.services.ec2.protocol.shapes import VERSION, Member, Model

format_milliseconds = TimeFormat("milliseconds", "Z")

XML = ("Content-Type", "text/xml;charset=UTF-8")
DECLARATION = '<?xml version="1.0" encoding="UTF-8"?>\n'
NAMESPACE = f"http://ec2.amazonaws.com/doc/{VERSION}/"
CODES_BY_STATUS = {
    401: "AuthFailure",
    403: "UnauthorizedOperation",
    500: "InternalError",
    503: "Unavailable",
    507: "Unavailable",
}
# EC2 differs from the other query APIs in these codes and statuses.
RENAMED_ERRORS = {
    "InvalidClientTokenId": ("AuthFailure", 401),
    "SignatureDoesNotMatch": ("AuthFailure", 401),
    "ExpiredToken": ("RequestExpired", 400),
}


def result_elements(model: Model, action: str, result: Mapping[str, Any] | None) -> Iterator[str]:
    """Yield the XML of a result, whose keys are boto3's member names, one list item at a time.

    None is omitted. A timestamp is microseconds or ISO 8601 text, and a blob is bytes.
    """
    output = model.operations[action].output
    if output is None:
        yield element("return", True)
        return
    for name, value in (result or {}).items():
        member = model.shapes[output.shape].members[name]
        if value is None or (item_member := model.shapes[member.shape].member) is None:
            yield _element(model, name, member, value)
        else:
            yield f"<{member.location_name or name}>"
            yield from (_element(model, "member", item_member, item) for item in value)
            yield f"</{member.location_name or name}>"


def _members(model: Model, structure: Member, values: Mapping[str, Any]) -> str:
    members = model.shapes[structure.shape].members
    return "".join(_element(model, name, members[name], value) for name, value in values.items())


def _element(model: Model, name: str, member: Member, value: Any) -> str:
    if value is None:
        return ""
    shape, tag = model.shapes[member.shape], member.location_name or name
    if shape.type == "structure":
        return f"<{tag}>{_members(model, member, value)}</{tag}>"
    if shape.member is not None:
        items = "".join(_element(model, "member", shape.member, item) for item in value)
        return f"<{tag}>{items}</{tag}>"
    if shape.type == "timestamp":
        value = format_milliseconds(parse_time(value) if isinstance(value, str) else value)
    elif shape.type == "blob":
        value = base64.b64encode(value).decode()
    return element(tag, value)


def success_document(action: str, elements: str, request_id: str) -> bytes:
    """Return the response document around the result of `result_elements`."""
    content = element("requestId", request_id) + elements
    root = f'<{action}Response xmlns="{NAMESPACE}">{content}</{action}Response>'
    return (DECLARATION + root).encode()


def error_response(fault: Fault) -> Response:
    """Return EC2's error response for a fault."""
    default = CODES_BY_STATUS.get(fault.status, "InvalidRequest")
    code = fault.code if isinstance(fault, QueryFault) else default
    code, status = RENAMED_ERRORS.get(code, (code, fault.status))
    errors = {"Error": {"Code": code, "Message": fault.message}}
    body = element("Response", {"Errors": errors, "RequestID": current_request_id()})
    return Response(status, [XML, *fault.headers], (DECLARATION + body).encode())
