"""Conditions of a policy's statements: the operators, and the keys that a request is asked about. Pure.

The answer is None where a value cannot be read (no number, no date, a variable without a value, a text without end): whoever decides then
takes the closed one.
Reference: IAM User Guide, "IAM JSON policy elements: Condition operators", "Creating a condition with multiple keys or values".
"""

from __future__ import annotations

import base64
import binascii
import datetime as dt
import ipaddress
import operator
import re
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from typing import Any, NamedTuple, Protocol
from urllib.parse import parse_qsl

from proxy.access.pattern import ANY, ONE, Context, Template, matches, template

KEYS = frozenset(
    {
        "aws:currenttime", "aws:epochtime", "aws:principalaccount", "aws:principalarn", "aws:referer", "aws:securetransport",
        "aws:sourceip", "aws:useragent", "aws:userid", "aws:username", "s3:authtype", "s3:delimiter",
        "s3:locationconstraint", "s3:max-keys", "s3:object-lock-legal-hold", "s3:object-lock-mode",
        "s3:object-lock-remaining-retention-days", "s3:object-lock-retain-until-date", "s3:prefix", "s3:requestobjecttagkeys",
        "s3:resourceaccount", "s3:signatureage", "s3:signatureversion", "s3:tlsversion", "s3:versionid", "s3:x-amz-acl",
        "s3:x-amz-copy-source", "s3:x-amz-grant-full-control", "s3:x-amz-grant-read", "s3:x-amz-grant-read-acp",
        "s3:x-amz-grant-write", "s3:x-amz-grant-write-acp", "s3:x-amz-metadata-directive", "s3:x-amz-server-side-encryption",
        "s3:x-amz-server-side-encryption-aws-kms-key-id", "s3:x-amz-server-side-encryption-customer-algorithm",
        "s3:x-amz-storage-class", "sts:externalid", "sts:rolesessionname",
        "s3:if-match", "s3:if-none-match", "s3:objectcreationoperation",
    }
)  # fmt: skip
OBJECT_TAG = "s3:existingobjecttag/"
REQUEST_TAG = "s3:requestobjecttag/"
ARN_PARTS = 6
UNKNOWN = "\udfff"  # what a request would say if anybody could: no text has this character
TEXT_CHARS_MAX = 4096  # of what a request says; a longer text could be compared for too long
_NUMBER = re.compile(r"-?[0-9]{1,20}(\.[0-9]{1,10})?\Z")
_CIDR = re.compile(r"[0-9A-Fa-f.:]+(/[0-9]{1,3})?\Z")

Compare = Callable[[Any, str, Context], bool | None]  # what was parsed with what the request says


class Parse(Protocol):
    """Reads a value of the policy."""

    def __call__(self, value: str, *, variables: bool) -> Any:
        """`variables`: whether `${key}` means one. Raises ValueError."""
        ...


def any_of(answers: Iterable[bool | None]) -> bool | None:
    """Whether one of them is yes; None when it may be."""
    unclear = False
    for answer in answers:
        if answer:
            return True
        unclear = unclear or answer is None
    return None if unclear else False


def all_of(answers: Iterable[bool | None]) -> bool | None:
    """Whether all of them are yes; None when they may be."""
    return opposite(any_of(opposite(answer) for answer in answers))


def opposite(answer: bool | None) -> bool | None:  # noqa: FBT001 - it is all there is
    """Yes for no; what is unclear stays so."""
    return None if answer is None else not answer


def is_key(name: str) -> bool:
    """Whether requests are known to say something under a key (in lower case)."""
    if name.startswith((OBJECT_TAG, REQUEST_TAG)):
        return not name.endswith("/")
    return name in KEYS


def of_tags(prefix: str, tags: Iterable[tuple[str, str]]) -> dict[str, tuple[str, ...]]:
    """What conditions may ask of tags, under keys that begin so: of those that differ in case alone, no value is known."""
    found: dict[str, tuple[str, ...]] = {}
    for name, value in tags:
        key = prefix + name.lower()
        found[key] = (UNKNOWN,) if key in found else (value,)
    return found


# -- values --------------------------------------------------------------------------------------


def _text(value: str, *, variables: bool) -> Template:
    return template(value, wild=False, variables=variables)


def _text_any_case(value: str, *, variables: bool) -> Template:
    return template(value.casefold(), wild=False, variables=variables)


def _pattern(value: str, *, variables: bool) -> Template:
    return template(value, wild=True, variables=variables)


def _arn(value: str, *, variables: bool) -> Template:
    parsed = template(value, wild=True, variables=variables)
    if len(value.split(":", ARN_PARTS - 1)) != ARN_PARTS:
        raise ValueError(value)
    return parsed


def _same(expected: Template, given: str, context: Context) -> bool | None:
    text = expected.resolve(context)
    return None if text is None else text == given


def _same_any_case(expected: Template, given: str, context: Context) -> bool | None:
    text = expected.resolve(context)
    return None if text is None else text.casefold() == given.casefold()


def _like(expected: Template, given: str, context: Context) -> bool | None:
    pattern = expected.resolve(context)
    return None if pattern is None else matches(pattern, given)


def _like_arn(expected: Template, given: str, context: Context) -> bool | None:
    """Each of the six parts by itself."""
    pattern = expected.resolve(context)
    if pattern is None:
        return None
    patterns, parts = pattern.split(":", ARN_PARTS - 1), given.split(":", ARN_PARTS - 1)
    return len(patterns) == len(parts) and all(map(matches, patterns, parts))


def _number(value: str) -> Decimal:
    if not _NUMBER.match(value):
        raise ValueError(value)
    return Decimal(value)


def _moment(value: str) -> Decimal:
    """Seconds since 1970, of an ISO 8601 date or of such a number."""
    if _NUMBER.match(value):
        return Decimal(value)
    found = dt.datetime.fromisoformat(value)
    since = (found if found.tzinfo else found.replace(tzinfo=dt.UTC)) - _EPOCH
    return Decimal(since.days * 86_400 + since.seconds)


_EPOCH = dt.datetime.fromtimestamp(0, dt.UTC)


def _flag(value: str) -> bool:
    lower = value.lower()
    if lower not in {"true", "false"}:
        raise ValueError(value)
    return lower == "true"


def _bytes(value: str) -> bytes:
    try:
        return base64.b64decode(value, validate=True)
    except (binascii.Error, ValueError):
        raise ValueError(value) from None


def _network(value: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    if not _CIDR.match(value):
        raise ValueError(value)
    return ipaddress.ip_network(value, strict=False)


def _within(
    network: ipaddress.IPv4Network | ipaddress.IPv6Network, given: str, _context: Context
) -> bool | None:
    try:
        address = ipaddress.ip_address(given)
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return (mapped or address) in network


def _plain(parse: Callable[[str], Any]) -> Parse:
    """For values that have no variables."""

    def read(value: str, *, variables: bool) -> Any:
        del variables
        return parse(value)

    return read


def _by(parse: Callable[[str], Any], compare: Callable[[Any, Any], bool]) -> Compare:
    """Read what the request says as the policy's value was read."""

    def decide(expected: Any, given: str, _context: Context) -> bool | None:
        try:
            return compare(parse(given), expected)
        except (ValueError, OverflowError):
            return None

    return decide


class Operator(NamedTuple):
    """How values are read and compared. `negated`: the condition holds when none of them fits."""

    parse: Parse
    compare: Compare
    negated: bool = False


def _operators() -> dict[str, Operator]:
    table = {
        "Bool": Operator(_plain(_flag), _by(_flag, operator.eq)),
        "BinaryEquals": Operator(_plain(_bytes), _by(_bytes, operator.eq)),
        "IpAddress": Operator(_plain(_network), _within),
        "NotIpAddress": Operator(_plain(_network), _within, negated=True),
    }
    texts: dict[str, tuple[Parse, Compare]] = {
        "String{}Equals": (_text, _same),
        "String{}EqualsIgnoreCase": (_text_any_case, _same_any_case),
        "String{}Like": (_pattern, _like),
        "Arn{}Equals": (_arn, _like_arn),
        "Arn{}Like": (_arn, _like_arn),
        "Numeric{}Equals": (_plain(_number), _by(_number, operator.eq)),
        "Date{}Equals": (_plain(_moment), _by(_moment, operator.eq)),
    }
    for name, (parse, compare) in texts.items():
        table[name.format("")] = Operator(parse, compare)
        table[name.format("Not")] = Operator(parse, compare, negated=True)
    orders = {
        "LessThan": operator.lt,
        "LessThanEquals": operator.le,
        "GreaterThan": operator.gt,
        "GreaterThanEquals": operator.ge,
    }
    for name, order in orders.items():
        table["Numeric" + name] = Operator(_plain(_number), _by(_number, order))
        table["Date" + name] = Operator(_plain(_moment), _by(_moment, order))
    return table


OPERATORS = _operators()


# -- conditions ----------------------------------------------------------------------------------


class Condition(NamedTuple):
    """One key under one operator. `quantifier`: "", "ForAllValues" or "ForAnyValue". `lenient`: holds when the key is absent."""

    operator: str
    key: str
    values: tuple[Any, ...]
    quantifier: str = ""
    lenient: bool = False

    def holds(self, context: Context) -> bool | None:
        """Decide on what a request says; None when nobody can."""
        given = context.get(self.key, ())
        if self.operator == "Null":
            return (not given) in self.values
        negated = OPERATORS[self.operator].negated
        if not given:
            if self.lenient or self.quantifier:
                return self.lenient or self.quantifier == "ForAllValues"
            return negated
        every = self.quantifier == "ForAllValues" or (negated and not self.quantifier)
        return (all_of if every else any_of)(self._fits(text, context) for text in given)

    def _fits(self, text: str, context: Context) -> bool | None:
        """Decide on one of the request's values."""
        if text == UNKNOWN or len(text) > TEXT_CHARS_MAX:
            return None
        chosen = OPERATORS[self.operator]
        found = any_of(chosen.compare(value, text, context) for value in self.values)
        return opposite(found) if chosen.negated else found


def condition(name: str, key: str, values: Sequence[str], *, variables: bool) -> Condition:
    """Read one key of a statement's `Condition`; `name` is that of its operator.

    Raises KeyError for an unknown operator and ValueError for a value that it cannot have.
    """
    quantifier, colon, rest = name.partition(":")
    if not colon:
        quantifier, rest = "", name
    elif quantifier not in {"ForAllValues", "ForAnyValue"}:
        raise KeyError(name)
    if rest == "Null":
        return Condition(rest, key, tuple(_flag(value) for value in values))
    base = rest.removesuffix("IfExists")
    parse = OPERATORS[base].parse
    return Condition(
        base,
        key,
        tuple(parse(value, variables=variables) for value in values),
        quantifier,
        base != rest,
    )


def is_fixed(value: Any) -> bool:
    """Whether a value of a text operator stands for one text."""
    return isinstance(value, Template) and not (ANY in value.widest or ONE in value.widest)


def request_tag_conditions(encoded_tags: str) -> dict[str, tuple[str, ...]]:
    """Return the condition values for the tags that a request sets, given as in `x-amz-tagging`."""
    tags = parse_qsl(encoded_tags, keep_blank_values=True)
    if not tags:
        return {}
    names = tuple(name for name, _ in tags)
    return {**of_tags(REQUEST_TAG, tags), "s3:requestobjecttagkeys": names}
