"""Amazon's query protocol: parameters with dots in their names, answers and errors in XML. Pure.

`Tags.member.1.Key=a` is {"Tags": [{"Key": "a"}]}. A service's answers name its namespace. Reference: botocore, "AWS Query protocol".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl
from xml.sax.saxutils import escape

from core.api.fault import Fault
from core.http.server import Request, Response

FIELDS_MAX = 2000
DEPTH_MAX = 8
NUMBER = re.compile(r"[0-9]{1,6}")
XML = ("Content-Type", "text/xml")
FORM = "form"  # in a request's context: its parameters, read where it was authenticated
SIGNED = re.compile(  # parameters that are part of every request
    r"Action|Version|X-Amz-.*|AWSAccessKeyId|Signature(Method|Version)?|Timestamp|SecurityToken"
)
BARE = re.compile(
    r"[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]"
)  # no XML can hold these


class QueryFault(Fault):
    """A refusal with Amazon's code."""

    def __init__(self, code: str, message: str, status: int = 400) -> None:
        super().__init__(status, message)
        self.code = code


def invalid(message: str) -> QueryFault:
    """What Amazon says of nearly everything."""
    return QueryFault("ValidationError", message)


def fields(raw: str) -> dict[str, str]:
    """The parameters of a form or a query string. Raises QueryFault."""
    try:
        pairs = parse_qsl(
            raw,
            keep_blank_values=True,
            errors="strict",
            max_num_fields=FIELDS_MAX,
            encoding="utf-8",
        )
    except ValueError as error:
        raise QueryFault("MalformedQueryString", f"the query cannot be read: {error}") from None
    return dict(pairs)


def form_of(request: Request, raw: bytes) -> dict[str, str]:
    """The parameters of a request: those of a GET are in its address, those of a POST in its body alone, which is what is signed. Raises QueryFault."""
    if request.method == "GET":
        return fields(request.query)
    if request.query:
        raise invalid("the parameters of a POST belong into its body")
    try:
        return fields(raw.decode())
    except UnicodeDecodeError:
        raise QueryFault("MalformedQueryString", "the request is not UTF-8") from None


def nested(given: Mapping[str, str]) -> dict[str, Any]:
    """Parameters as objects and lists. Raises QueryFault."""
    top: dict[str, Any] = {}
    for name, value in given.items():
        node, steps = top, name.split(".")
        if len(steps) > DEPTH_MAX:
            raise invalid(f"{name[:100]} is too deep")
        for step in steps[:-1]:
            node = node.setdefault(step, {})
            if not isinstance(node, dict):
                raise invalid(f"{name[:100]} is given twice")
        if steps[-1] in node:
            raise invalid(f"{name[:100]} is given twice")
        node[steps[-1]] = value
    return {name: _lists(one) for name, one in top.items()}


def _lists(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    if value.keys() == {"member"} and isinstance(value["member"], dict):
        several = value["member"]
        if all(NUMBER.fullmatch(name) for name in several):
            return [_lists(several[name]) for name in sorted(several, key=int)]
    return {name: _lists(one) for name, one in value.items()}


def element(name: str, value: Any) -> str:
    """An element: a list has `member`s, null is not there at all."""
    if value is None:
        return ""
    if isinstance(value, Mapping):
        inner = "".join(element(key, one) for key, one in value.items())
    elif isinstance(value, (list, tuple)):
        inner = "".join(element("member", one) for one in value)
    elif isinstance(value, bool):
        inner = str(value).lower()
    else:
        inner = escape(BARE.sub("\ufffd", str(value)))
    return f"<{name}>{inner}</{name}>"


def answer(namespace: str, action: str, result: Mapping[str, Any] | None, request_id: str) -> bytes:
    """The document of an answer."""
    inner = "" if result is None else element(f"{action}Result", result)
    inner += element("ResponseMetadata", {"RequestId": request_id})
    return f'<{action}Response xmlns="{namespace}">{inner}</{action}Response>'.encode()


def refusal(namespace: str, fault: Fault) -> Response:
    """The response to a refusal."""
    own = isinstance(fault, QueryFault)
    code = fault.code if own else CODES.get(fault.status, "ValidationError")
    kind = "Sender" if fault.status < 500 else "Receiver"
    error = element("Error", {"Type": kind, "Code": code, "Message": fault.message})
    body = f'<ErrorResponse xmlns="{namespace}">{error}</ErrorResponse>'
    return Response(fault.status, [XML, *fault.headers], body.encode())


CODES = {
    401: "InvalidClientTokenId",
    403: "AccessDenied",
    413: "RequestEntityTooLarge",
    500: "InternalFailure",
    503: "ServiceUnavailable",
    507: "ServiceUnavailable",
}
