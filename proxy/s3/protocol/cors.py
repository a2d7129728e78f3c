"""Bucket CORS rules: parsing, matching and response headers. Pure.

The first matching rule applies. If none matches, the request is still executed, but the page cannot
read the response. Only preflights are rejected.

Reference: Amazon S3 User Guide, "Using cross-origin resource sharing".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from core.http.server import header_text, is_header_name
from proxy.s3.protocol.errors import S3Error, invalid_argument
from proxy.s3.protocol.xml import Node, document, element, optional

ATTRIBUTE = "s3:cors"
RULES_MAX = 100
# A bucket's record, with all its configurations, is limited to 64 KiB.
STORED_BYTES_MAX = 32 * 1024
ID_CHARS_MAX = 255
MAX_AGE_S_MAX = (1 << 31) - 1
# Limits matching cost: each requested header is compared with every header that a rule allows.
REQUESTED_HEADERS_MAX = 100
METHODS = frozenset({"GET", "PUT", "POST", "DELETE", "HEAD"})
CHILDREN = frozenset(
    {"ID", "AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds"}
)
VARY = ("Vary", "Origin, Access-Control-Request-Headers, Access-Control-Request-Method")


class CorsRequest(NamedTuple):
    """The origin, method and headers of a cross-origin request.

    `headers` holds the lower-case names that a preflight lists.
    """

    origin: str
    method: str
    headers: tuple[str, ...] = ()


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """One CORS rule. An origin or allowed header may contain one `*` wildcard."""

    origins: tuple[str, ...]
    methods: tuple[str, ...]
    headers: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    max_age_s: int | None = None
    id: str = ""

    def allowed_origin(self, origin: str) -> str:
        """Return the Access-Control-Allow-Origin value, or "" if the origin is denied."""
        for pattern in self.origins:
            if _matches(pattern, origin):
                return "*" if pattern == "*" else origin
        return ""

    def allows_request(self, request: CorsRequest) -> bool:
        """Return True if the rule allows the request's origin, method and headers."""
        if request.method not in self.methods or not self.allowed_origin(request.origin):
            return False
        allowed = [pattern.lower() for pattern in self.headers]
        return all(any(_matches(pattern, name) for pattern in allowed) for name in request.headers)


def parse_request(method: str, headers: Mapping[bytes, bytes]) -> CorsRequest | None:
    """Return the CORS request described by the headers, or None without an Origin.

    For a preflight, the method is the one being requested.
    """
    origin = headers.get(b"origin")
    if origin is None:
        return None
    requested_method = headers.get(b"access-control-request-method")
    listed = headers.get(b"access-control-request-headers", b"").decode("latin-1").lower()
    names = tuple(name.strip() for name in listed.split(",") if name.strip())
    return CorsRequest(
        header_text(origin),
        requested_method.decode("latin-1") if requested_method else method,
        names,
    )


def response_headers(rules: Sequence[Rule], request: CorsRequest) -> list[tuple[str, str]] | None:
    """Return the CORS response headers of the first matching rule, or None."""
    if len(request.headers) > REQUESTED_HEADERS_MAX:
        return None
    rule = next((rule for rule in rules if rule.allows_request(request)), None)
    if rule is None:
        return None
    origin = rule.allowed_origin(request.origin)
    response_headers = [
        ("Access-Control-Allow-Origin", origin),
        ("Access-Control-Allow-Methods", ", ".join(rule.methods)),
    ]
    if request.headers:
        response_headers.append(("Access-Control-Allow-Headers", ", ".join(request.headers)))
    if rule.exposed:
        response_headers.append(("Access-Control-Expose-Headers", ", ".join(rule.exposed)))
    if rule.max_age_s is not None:
        response_headers.append(("Access-Control-Max-Age", str(rule.max_age_s)))
    if origin != "*":
        response_headers.append(("Access-Control-Allow-Credentials", "true"))
    return [*response_headers, VARY]


def _matches(pattern: str, text: str) -> bool:
    head, star, tail = pattern.partition("*")
    if not star:
        return pattern == text
    return len(text) >= len(head) + len(tail) and text.startswith(head) and text.endswith(tail)


# -- Storage format -------------------------------------------------------------------------------


def encode_rules(rules: Sequence[Rule]) -> str:
    """Encode rules as a bucket attribute. Raise InvalidRequest if they are too long."""
    text = msgspec.json.encode(rules)
    if len(text) > STORED_BYTES_MAX:
        raise S3Error(
            "InvalidRequest", f"The CORS rules exceed the limit of {STORED_BYTES_MAX} bytes."
        )
    return text.decode()


def rules_of(attributes: Mapping[str, str]) -> tuple[Rule, ...]:
    """Return a bucket's rules, if any. Raise Corrupt if they are unreadable."""
    text = attributes.get(ATTRIBUTE)
    return _decode_rules(text) if text else ()


@lru_cache(maxsize=256)
def _decode_rules(text: str) -> tuple[Rule, ...]:
    try:
        return msgspec.json.decode(text, type=tuple[Rule, ...])
    except DECODE_ERRORS as error:
        raise Corrupt("BadRules", f"CORS rules cannot be read: {error}") from None


# -- Wire format ----------------------------------------------------------------------------------


def parse_document(node: Node) -> tuple[Rule, ...]:
    """Parse a `<CORSConfiguration>`, raising the same S3Error codes as Amazon."""
    rule_nodes = node.all("CORSRule")
    if not rule_nodes or len(rule_nodes) != len(node.children):
        raise S3Error("MalformedXML")
    if len(rule_nodes) > RULES_MAX:
        text = f"The number of CORS rules should not exceed allowed limit of {RULES_MAX} rules."
        raise S3Error("InvalidRequest", text)
    return tuple(_parse_rule(rule_node) for rule_node in rule_nodes)


def _parse_rule(node: Node) -> Rule:
    if any(child.name not in CHILDREN or child.children for child in node.children):
        raise S3Error("MalformedXML")
    origins, methods = _texts(node, "AllowedOrigin"), _texts(node, "AllowedMethod")
    if not origins or not methods:
        raise S3Error("MalformedXML")
    for method in methods:
        if method not in METHODS:
            text = f"Found unsupported HTTP method in CORS config. Unsupported method is {method}"
            raise S3Error("InvalidRequest", text)
    headers, exposed = _texts(node, "AllowedHeader"), _texts(node, "ExposeHeader")
    _check_wildcards("AllowedOrigin", origins)
    _check_wildcards("AllowedHeader", headers)
    _check_exposed(exposed)
    name = node.value("ID") or ""
    if len(name) > ID_CHARS_MAX:
        text = f"ID length should not exceed allowed limit of {ID_CHARS_MAX}"
        raise invalid_argument("ID", name, text)
    max_age_s = node.number("MaxAgeSeconds")
    if max_age_s is not None and max_age_s > MAX_AGE_S_MAX:
        raise S3Error("MalformedXML")
    return Rule(origins, methods, headers, exposed, max_age_s, name)


def _texts(node: Node, name: str) -> tuple[str, ...]:
    return tuple(child.text for child in node.all(name))


def _check_wildcards(name: str, patterns: Iterable[str]) -> None:
    for pattern in patterns:
        if pattern.count("*") > 1:
            text = f'{name} "{pattern}" can not have more than one wildcard.'
            raise S3Error("InvalidRequest", text)


def _check_exposed(names: Iterable[str]) -> None:
    """Raise InvalidRequest unless each name is valid in a response header."""
    for name in names:
        if "*" in name:
            text = (
                f'ExposeHeader "{name}" contains wildcard. We currently do not support '
                "wildcard for ExposeHeader."
            )
            raise S3Error("InvalidRequest", text)
        if not is_header_name(name):
            raise S3Error("InvalidRequest", f'ExposeHeader "{name}" is not the name of a header.')


def render(rules: Iterable[Rule]) -> bytes:
    """Render rules as a `<CORSConfiguration>` document."""
    return document("CORSConfiguration", *(_render_rule(rule) for rule in rules))


def _render_rule(rule: Rule) -> str:
    parts = [optional("ID", rule.id)]
    for name, texts in (
        ("AllowedHeader", rule.headers),
        ("AllowedMethod", rule.methods),
        ("AllowedOrigin", rule.origins),
        ("ExposeHeader", rule.exposed),
    ):
        parts += (element(name, text) for text in texts)
    if rule.max_age_s is not None:
        parts.append(element("MaxAgeSeconds", rule.max_age_s))
    return f"<CORSRule>{''.join(parts)}</CORSRule>"
