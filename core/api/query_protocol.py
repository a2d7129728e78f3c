"""The AWS Query protocol: dotted parameter names, with XML responses and errors. Pure.

For example, `Tags.member.1.Key=a` decodes to {"Tags": [{"Key": "a"}]}. Responses carry the
service's XML namespace. Reference: botocore, "AWS Query protocol".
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
LARGE_FORM_CHARS = 256 * 1024
DEPTH_MAX = 8
NUMBER = re.compile(r"[0-9]{1,6}")
XML = ("Content-Type", "text/xml")
FORM = "form"  # Request context key for the parameters parsed during authentication.
COMMON_PARAMETER = re.compile(  # Parameters common to every request.
    r"Action|Version|X-Amz-.*|AWSAccessKeyId|Signature(Method|Version)?|Timestamp|SecurityToken"
)
INVALID_XML_CHAR = re.compile(
    r"[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]"
)  # Characters that XML cannot represent.


class QueryFault(Fault):
    """A fault with an AWS error code."""

    def __init__(self, code: str, message: str, status: int = 400) -> None:
        super().__init__(status, message)
        self.code = code


class Repeated(list[Any]):
    """A flattened list, whose items each become an element with the list's own name."""


def invalid(message: str) -> QueryFault:
    """Return a `ValidationError` fault, which AWS uses for most invalid input."""
    return QueryFault("ValidationError", message)


def fields(raw: str) -> dict[str, str]:
    """Parse a form body or query string, or raise QueryFault if it is malformed."""
    try:
        if len(raw) > LARGE_FORM_CHARS and raw.count("&") < FIELDS_MAX:
            parts = (field.partition("=") for field in raw.split("&") if field)
            return {_unquote(name): _unquote(value) for name, _, value in parts}
        pairs = parse_qsl(
            raw,
            keep_blank_values=True,
            errors="strict",
            max_num_fields=FIELDS_MAX,
            encoding="utf-8",
        )
    except ValueError as error:
        raise QueryFault("MalformedQueryString", f"the query is malformed: {error}") from None
    return dict(pairs)


def _unquote(text: str) -> str:
    """Decode like `unquote_plus`, which takes 0.1 s per megabyte, but reject a stray `%`."""
    escaped = text.encode().replace(b"+", b" ").replace(b"\\", b"\\\\").replace(b"%", b"\\x")
    return escaped.decode("unicode_escape").encode("latin-1").decode()


def form_of(request: Request, raw: bytes) -> dict[str, str]:
    """Return a request's parameters: from the URL for GET, from the body for POST.

    A POST must not have a query string, because only its body is signed.

    Raises:
        QueryFault: The parameters are malformed or in the wrong place.
    """
    if request.method == "GET":
        return fields(request.query)
    if request.query:
        raise invalid("the parameters of a POST request must be in its body")
    try:
        return fields(raw.decode())
    except UnicodeDecodeError:
        raise QueryFault("MalformedQueryString", "the request is not UTF-8") from None


def nested(params: Mapping[str, str]) -> dict[str, Any]:
    """Convert dotted parameters to nested dicts and lists.

    Raises:
        QueryFault: A name is duplicated or nested too deeply.
    """
    top: dict[str, Any] = {}
    for name, value in params.items():
        node, steps = top, name.split(".")
        if len(steps) > DEPTH_MAX:
            raise invalid(f"{name[:100]} is nested too deeply")
        for step in steps[:-1]:
            node = node.setdefault(step, {})
            if not isinstance(node, dict):
                raise invalid(f"{name[:100]} is given twice")
        if steps[-1] in node:
            raise invalid(f"{name[:100]} is given twice")
        node[steps[-1]] = value
    return {name: _lists(child) for name, child in top.items()}


def _lists(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    if value.keys() == {"member"} and isinstance(value["member"], dict):
        members = value["member"]
        if all(NUMBER.fullmatch(name) for name in members):
            return [_lists(members[name]) for name in sorted(members, key=int)]
    return {name: _lists(child) for name, child in value.items()}


def element(name: str, value: Any) -> str:
    """Serialize a value as XML; list items become `member` and None is omitted."""
    if value is None:
        return ""
    if isinstance(value, Repeated):
        return "".join(element(name, child) for child in value)
    if isinstance(value, Mapping):
        inner = "".join(element(key, child) for key, child in value.items())
    elif isinstance(value, (list, tuple)):
        inner = "".join(element("member", child) for child in value)
    elif isinstance(value, bool):
        inner = str(value).lower()
    else:
        # An XML parser would turn a literal carriage return into a line feed.
        inner = escape(INVALID_XML_CHAR.sub("\ufffd", str(value)), {"\r": "&#xD;"})
    return f"<{name}>{inner}</{name}>"


def success_document(
    namespace: str, action: str, result: Mapping[str, Any] | None, request_id: str
) -> bytes:
    """Return the XML document of a successful response."""
    inner = "" if result is None else element(f"{action}Result", result)
    inner += element("ResponseMetadata", {"RequestId": request_id})
    return f'<{action}Response xmlns="{namespace}">{inner}</{action}Response>'.encode()


def error_response(namespace: str, fault: Fault) -> Response:
    """Return the XML error response for a fault."""
    has_aws_code = isinstance(fault, QueryFault)
    code = fault.code if has_aws_code else CODES.get(fault.status, "ValidationError")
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
