"""CORS rules of a bucket: the document that clients send, which rule a page's request meets, and what the answer tells its browser. Pure.

Reference: Amazon S3 User Guide, "Using cross-origin resource sharing". The first rule that fits decides. A refused page learns nothing from
the answer, but its request is carried out: only preflights are refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

import msgspec

from core.errors import Corrupt
from core.http.server import header_text, is_header_name
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.xml import Node, document, element, optional

ATTRIBUTE = "s3:cors"
RULES_MAX = 100
KEPT_BYTES_MAX = 32 * 1024  # the record of a bucket, with all its configurations, has 64 KiB
ID_CHARS_MAX = 255
MAX_AGE_S_MAX = (1 << 31) - 1
REQUESTED_HEADERS_MAX = 100  # each is compared with all that a rule allows, for anybody who asks
METHODS = frozenset({"GET", "PUT", "POST", "DELETE", "HEAD"})
CHILDREN = frozenset(
    {"ID", "AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds"}
)
VARY = ("Vary", "Origin, Access-Control-Request-Headers, Access-Control-Request-Method")


class CorsRequest(NamedTuple):
    """What a browser says of a page's request. `headers`: names in lower case, as a preflight lists them."""

    origin: str
    method: str
    headers: tuple[str, ...] = ()


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """One rule. An origin or an allowed header may hold one `*`, which stands for any text."""

    origins: tuple[str, ...]
    methods: tuple[str, ...]
    headers: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    max_age_s: int | None = None
    id: str = ""

    def allowed_origin(self, origin: str) -> str:
        """The value of Access-Control-Allow-Origin, "" for an origin that is not allowed."""
        for pattern in self.origins:
            if _fits(pattern, origin):
                return "*" if pattern == "*" else origin
        return ""

    def fits(self, question: CorsRequest) -> bool:
        """Whether it allows what a page asks."""
        if question.method not in self.methods or not self.allowed_origin(question.origin):
            return False
        allowed = [pattern.lower() for pattern in self.headers]
        return all(any(_fits(pattern, name) for pattern in allowed) for name in question.headers)


def question_of(method: str, headers: Mapping[bytes, bytes]) -> CorsRequest | None:
    """What a request asks for its page; None without an origin. A preflight names the method it is about."""
    origin = headers.get(b"origin")
    if origin is None:
        return None
    wanted = headers.get(b"access-control-request-method")
    listed = headers.get(b"access-control-request-headers", b"").decode("latin-1").lower()
    names = tuple(name.strip() for name in listed.split(",") if name.strip())
    return CorsRequest(header_text(origin), wanted.decode("latin-1") if wanted else method, names)


def answer_headers(rules: Sequence[Rule], question: CorsRequest) -> list[tuple[str, str]] | None:
    """What the answer tells the browser by the first rule that fits; None when none does."""
    if len(question.headers) > REQUESTED_HEADERS_MAX:
        return None
    rule = next((rule for rule in rules if rule.fits(question)), None)
    if rule is None:
        return None
    origin = rule.allowed_origin(question.origin)
    told = [
        ("Access-Control-Allow-Origin", origin),
        ("Access-Control-Allow-Methods", ", ".join(rule.methods)),
    ]
    if question.headers:
        told.append(("Access-Control-Allow-Headers", ", ".join(question.headers)))
    if rule.exposed:
        told.append(("Access-Control-Expose-Headers", ", ".join(rule.exposed)))
    if rule.max_age_s is not None:
        told.append(("Access-Control-Max-Age", str(rule.max_age_s)))
    if origin != "*":
        told.append(("Access-Control-Allow-Credentials", "true"))
    return [*told, VARY]


def _fits(pattern: str, text: str) -> bool:
    head, star, tail = pattern.partition("*")
    if not star:
        return pattern == text
    return len(text) >= len(head) + len(tail) and text.startswith(head) and text.endswith(tail)


# -- as it is kept -------------------------------------------------------------------------------


def kept(rules: Sequence[Rule]) -> str:
    """Rules as one attribute of the bucket. Raises InvalidRequest when they are too long."""
    text = msgspec.json.encode(rules)
    if len(text) > KEPT_BYTES_MAX:
        raise S3Error("InvalidRequest", f"The rules take more than {KEPT_BYTES_MAX} bytes.")
    return text.decode()


def rules_of(attributes: Mapping[str, str]) -> tuple[Rule, ...]:
    """The rules of a bucket, none if it has no configuration. Raises Corrupt."""
    text = attributes.get(ATTRIBUTE)
    return _decoded(text) if text else ()


@lru_cache(maxsize=256)
def _decoded(text: str) -> tuple[Rule, ...]:
    try:
        return msgspec.json.decode(text, type=tuple[Rule, ...])
    except msgspec.MsgspecError as error:
        raise Corrupt("BadRules", f"CORS rules cannot be read: {error}") from None


# -- as it is sent -------------------------------------------------------------------------------


def of_document(node: Node) -> tuple[Rule, ...]:
    """Rules of a `<CORSConfiguration>`. Raises S3Error as Amazon does."""
    found = node.all("CORSRule")
    if not found or len(found) != len(node.children):
        raise S3Error("MalformedXML")
    if len(found) > RULES_MAX:
        text = f"The number of CORS rules should not exceed allowed limit of {RULES_MAX} rules."
        raise S3Error("InvalidRequest", text)
    return tuple(_rule(one) for one in found)


def _rule(node: Node) -> Rule:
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
    """They leave as part of a header. Raises InvalidRequest."""
    for name in names:
        if "*" in name:
            text = (
                f'ExposeHeader "{name}" contains wildcard. '
                "We currently do not support wildcard for ExposeHeader."
            )
            raise S3Error("InvalidRequest", text)
        if not is_header_name(name):
            raise S3Error("InvalidRequest", f'ExposeHeader "{name}" is not the name of a header.')


def render(rules: Iterable[Rule]) -> bytes:
    """The document again."""
    return document("CORSConfiguration", *(_rendered(rule) for rule in rules))


def _rendered(rule: Rule) -> str:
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
