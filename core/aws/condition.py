"""Policy conditions: the operators and the supported condition keys. Pure.

Evaluation returns None if a value is unusable, such as an invalid number or date, an unset variable
or an overlong string. The caller then fails closed.

Reference: IAM User Guide, "IAM JSON policy elements: Condition operators", "Creating a condition
with multiple keys or values".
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

from core.aws.pattern import ANY, ONE, Context, Template, matches, parse_template

KEYS = frozenset(
    {
        "aws:currenttime", "aws:epochtime", "aws:principalaccount", "aws:principalarn",
        "aws:referer", "aws:securetransport", "aws:sourceip", "aws:useragent", "aws:userid",
        "aws:username", "s3:authtype", "s3:delimiter", "s3:locationconstraint", "s3:max-keys",
        "s3:object-lock-legal-hold", "s3:object-lock-mode",
        "s3:object-lock-remaining-retention-days", "s3:object-lock-retain-until-date", "s3:prefix",
        "s3:requestobjecttagkeys", "s3:resourceaccount", "s3:signatureage", "s3:signatureversion",
        "s3:tlsversion", "s3:versionid", "s3:x-amz-acl", "s3:x-amz-copy-source",
        "s3:x-amz-grant-full-control", "s3:x-amz-grant-read", "s3:x-amz-grant-read-acp",
        "s3:x-amz-grant-write", "s3:x-amz-grant-write-acp", "s3:x-amz-metadata-directive",
        "s3:x-amz-server-side-encryption", "s3:x-amz-server-side-encryption-aws-kms-key-id",
        "s3:x-amz-server-side-encryption-customer-algorithm", "s3:x-amz-storage-class",
        "sts:externalid", "sts:rolesessionname", "s3:if-match", "s3:if-none-match",
        "s3:objectcreationoperation", "s3:secondarycheck",
    }
)  # fmt: skip
# The keys that only requests and deliveries to queues and topics have, besides `RESOURCE_TAG`.
MESSAGING_KEYS = (
    "aws:principalisawsservice", "aws:principalservicename", "aws:resourceaccount",
    "aws:sourceaccount", "aws:sourcearn", "aws:sourceowner", "sns:endpoint", "sns:protocol",
)  # fmt: skip
RESOURCE_TAG = "aws:resourcetag/"
OBJECT_TAG = "s3:existingobjecttag/"
REQUEST_TAG = "s3:requestobjecttag/"
ARN_PARTS = 6
# Placeholder for a request value that cannot be determined. No decoded string contains this
# character.
UNKNOWN = "\udfff"
# Limit for request values. Comparing a longer string could take too long.
TEXT_CHARS_MAX = 4096
_NUMBER = re.compile(r"-?[0-9]{1,20}(\.[0-9]{1,10})?\Z")
_CIDR = re.compile(r"[0-9A-Fa-f.:]+(/[0-9]{1,3})?\Z")

# Compares a parsed policy value with a request value.
Compare = Callable[[Any, str, Context], bool | None]


class Parse(Protocol):
    """Parser for one value of a policy condition."""

    def __call__(self, value: str, *, variables: bool) -> Any:
        """Parse a value, treating `${key}` as a variable if `variables` is set.

        Raise ValueError if the value is invalid.
        """
        ...


def any_of(results: Iterable[bool | None]) -> bool | None:
    """Return the three-valued OR of the results, where None means unknown."""
    has_unknown = False
    for result in results:
        if result:
            return True
        has_unknown = has_unknown or result is None
    return None if has_unknown else False


def all_of(results: Iterable[bool | None]) -> bool | None:
    """Return the three-valued AND of the results, where None means unknown."""
    return negate(any_of(negate(result) for result in results))


def negate(result: bool | None) -> bool | None:  # noqa: FBT001 - the only argument
    """Return the three-valued NOT of a result, where None means unknown."""
    return None if result is None else not result


def is_key(name: str) -> bool:
    """Return True if a lower-case name is a supported condition key."""
    if name.startswith((OBJECT_TAG, REQUEST_TAG, RESOURCE_TAG)):
        return not name.endswith("/")
    return name in KEYS or name in MESSAGING_KEYS


def tag_conditions(prefix: str, tags: Iterable[tuple[str, str]]) -> dict[str, tuple[str, ...]]:
    """Return condition values for tags, keyed by `prefix` plus the lower-case name.

    Tags whose names differ only in case get the value UNKNOWN.
    """
    tag_values: dict[str, tuple[str, ...]] = {}
    for name, value in tags:
        key = prefix + name.lower()
        tag_values[key] = (UNKNOWN,) if key in tag_values else (value,)
    return tag_values


# -- Values ---------------------------------------------------------------------------------------


def _parse_string(value: str, *, variables: bool) -> Template:
    return parse_template(value, wild=False, variables=variables)


def _parse_string_ignore_case(value: str, *, variables: bool) -> Template:
    return parse_template(value.casefold(), wild=False, variables=variables)


def _parse_pattern(value: str, *, variables: bool) -> Template:
    return parse_template(value, wild=True, variables=variables)


def _parse_arn(value: str, *, variables: bool) -> Template:
    parsed = parse_template(value, wild=True, variables=variables)
    if len(value.split(":", ARN_PARTS - 1)) != ARN_PARTS:
        raise ValueError(value)
    return parsed


def _equals(expected: Template, actual: str, context: Context) -> bool | None:
    text = expected.resolve(context)
    return None if text is None else text == actual


def _equals_ignore_case(expected: Template, actual: str, context: Context) -> bool | None:
    text = expected.resolve(context)
    return None if text is None else text.casefold() == actual.casefold()


def _like(expected: Template, actual: str, context: Context) -> bool | None:
    pattern = expected.resolve(context)
    return None if pattern is None else matches(pattern, actual)


def _like_arn(expected: Template, actual: str, context: Context) -> bool | None:
    """Match each of the six ARN parts separately."""
    pattern = expected.resolve(context)
    if pattern is None:
        return None
    patterns, parts = pattern.split(":", ARN_PARTS - 1), actual.split(":", ARN_PARTS - 1)
    return len(patterns) == len(parts) and all(map(matches, patterns, parts))


def _parse_number(value: str) -> Decimal:
    if not _NUMBER.match(value):
        raise ValueError(value)
    return Decimal(value)


def _parse_timestamp(value: str) -> Decimal:
    """Parse an ISO 8601 date or a Unix timestamp into seconds since 1970."""
    if _NUMBER.match(value):
        return Decimal(value)
    parsed = dt.datetime.fromisoformat(value)
    since = (parsed if parsed.tzinfo else parsed.replace(tzinfo=dt.UTC)) - _EPOCH
    return Decimal(since.days * 86_400 + since.seconds)


_EPOCH = dt.datetime.fromtimestamp(0, dt.UTC)


def _parse_bool(value: str) -> bool:
    lower = value.lower()
    if lower not in {"true", "false"}:
        raise ValueError(value)
    return lower == "true"


def _parse_base64(value: str) -> bytes:
    try:
        return base64.b64decode(value, validate=True)
    except (binascii.Error, ValueError):
        raise ValueError(value) from None


def _parse_network(value: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    if not _CIDR.match(value):
        raise ValueError(value)
    return ipaddress.ip_network(value, strict=False)


def _in_network(
    network: ipaddress.IPv4Network | ipaddress.IPv6Network, actual: str, _context: Context
) -> bool | None:
    try:
        address = ipaddress.ip_address(actual)
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return (mapped or address) in network


def _no_variables(parse: Callable[[str], Any]) -> Parse:
    """Adapt a parser for values that cannot contain variables."""

    def read(value: str, *, variables: bool) -> Any:
        del variables
        return parse(value)

    return read


def _comparing(parse: Callable[[str], Any], compare: Callable[[Any, Any], bool]) -> Compare:
    """Return a function that parses a request value and compares it with a policy value.

    The function returns None (undecidable) if `parse` rejects the request value.
    """

    def decide(expected: Any, actual: str, _context: Context) -> bool | None:
        try:
            return compare(parse(actual), expected)
        except (ValueError, OverflowError):
            return None

    return decide


class Operator(NamedTuple):
    """The parser and comparison of a condition operator.

    If `negated`, the condition holds when no value matches.
    """

    parse: Parse
    compare: Compare
    negated: bool = False


def _operators() -> dict[str, Operator]:
    table = {
        "Bool": Operator(_no_variables(_parse_bool), _comparing(_parse_bool, operator.eq)),
        "BinaryEquals": Operator(
            _no_variables(_parse_base64), _comparing(_parse_base64, operator.eq)
        ),
        "IpAddress": Operator(_no_variables(_parse_network), _in_network),
        "NotIpAddress": Operator(_no_variables(_parse_network), _in_network, negated=True),
    }
    negatable: dict[str, tuple[Parse, Compare]] = {
        "String{}Equals": (_parse_string, _equals),
        "String{}EqualsIgnoreCase": (_parse_string_ignore_case, _equals_ignore_case),
        "String{}Like": (_parse_pattern, _like),
        "Arn{}Equals": (_parse_arn, _like_arn),
        "Arn{}Like": (_parse_arn, _like_arn),
        "Numeric{}Equals": (_no_variables(_parse_number), _comparing(_parse_number, operator.eq)),
        "Date{}Equals": (
            _no_variables(_parse_timestamp),
            _comparing(_parse_timestamp, operator.eq),
        ),
    }
    for name, (parse, compare) in negatable.items():
        table[name.format("")] = Operator(parse, compare)
        table[name.format("Not")] = Operator(parse, compare, negated=True)
    orderings = {
        "LessThan": operator.lt,
        "LessThanEquals": operator.le,
        "GreaterThan": operator.gt,
        "GreaterThanEquals": operator.ge,
    }
    for name, order in orderings.items():
        table["Numeric" + name] = Operator(
            _no_variables(_parse_number), _comparing(_parse_number, order)
        )
        table["Date" + name] = Operator(
            _no_variables(_parse_timestamp), _comparing(_parse_timestamp, order)
        )
    return table


OPERATORS = _operators()


# -- Conditions -----------------------------------------------------------------------------------


class Condition(NamedTuple):
    """One condition key with its operator and values.

    `quantifier` is "", "ForAllValues" or "ForAnyValue". If `if_exists`, the condition holds when
    the key is absent.
    """

    operator: str
    key: str
    values: tuple[Any, ...]
    quantifier: str = ""
    if_exists: bool = False

    def evaluate(self, context: Context) -> bool | None:
        """Evaluate the condition for a request. Return None if it is undecidable."""
        request_values = context.get(self.key, ())
        if self.operator == "Null":
            return (not request_values) in self.values
        negated = OPERATORS[self.operator].negated
        if not request_values:
            if self.if_exists or self.quantifier:
                return self.if_exists or self.quantifier == "ForAllValues"
            return negated
        require_all = self.quantifier == "ForAllValues" or (negated and not self.quantifier)
        return (all_of if require_all else any_of)(
            self._matches(text, context) for text in request_values
        )

    def _matches(self, text: str, context: Context) -> bool | None:
        """Evaluate the condition for one of the request's values."""
        if text == UNKNOWN or len(text) > TEXT_CHARS_MAX:
            return None
        definition = OPERATORS[self.operator]
        matched = any_of(definition.compare(value, text, context) for value in self.values)
        return negate(matched) if definition.negated else matched


def parse_condition(name: str, key: str, values: Sequence[str], *, variables: bool) -> Condition:
    """Parse one key of a statement's `Condition`, under the operator `name`.

    Raises:
        KeyError: The operator is unknown.
        ValueError: A value is invalid for the operator.
    """
    quantifier, colon, rest = name.partition(":")
    if not colon:
        quantifier, rest = "", name
    elif quantifier not in {"ForAllValues", "ForAnyValue"}:
        raise KeyError(name)
    if rest == "Null":
        return Condition(rest, key, tuple(_parse_bool(value) for value in values))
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
    """Return True if a string operator's value has no wildcards or variables."""
    return isinstance(value, Template) and not (ANY in value.widest or ONE in value.widest)


def request_tag_conditions(encoded_tags: str) -> dict[str, tuple[str, ...]]:
    """Return the condition values for request tags in `x-amz-tagging` format."""
    tags = parse_qsl(encoded_tags, keep_blank_values=True)
    if not tags:
        return {}
    names = tuple(name for name, _ in tags)
    return {**tag_conditions(REQUEST_TAG, tags), "s3:requestobjecttagkeys": names}
