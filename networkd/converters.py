"""Validation and normalisation of Networking API attribute values. Pure.

A converter takes a value and the attribute name. It returns the normalised value or raises a 400
fault (InvalidInput). As in Neutron, strings that look like numbers or booleans are converted.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from networkd.fault import NetworkFault, malformed

Convert = Callable[[Any, str], Any]
Ip = ipaddress.IPv4Address | ipaddress.IPv6Address
Net = ipaddress.IPv4Network | ipaddress.IPv6Network

TRUE = frozenset({"1", "true", "t", "yes", "on"})
FALSE = frozenset({"0", "false", "f", "no", "off"})
UUID = re.compile(r"[0-9a-fA-F]{8}-?(?:[0-9a-fA-F]{4}-?){3}[0-9a-fA-F]{12}")
MAC = re.compile(r"(?:[0-9a-f]{2}:){5}[0-9a-f]{2}")
LABEL = re.compile(r"(?!-)[a-zA-Z0-9-]{1,63}(?<!-)")
CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
INTEGER_MAX = 2**31 - 1
LIST_MAX = 1000


class Required:
    """Sentinel default for an attribute that the client must specify."""


class Unset:
    """Sentinel default for an attribute whose value the resource handler chooses."""


REQUIRED = Required()
UNSET = Unset()


class Attribute(NamedTuple):
    """An API attribute: its converter, its default, and whether POST and PUT accept it."""

    convert: Convert
    default: Any = UNSET
    post: bool = True
    put: bool = True


def invalid_value(name: str, value: object, reason: str) -> NetworkFault:
    """Return the 400 fault for an invalid value, truncating long values."""
    value_text = repr(value)
    if len(value_text) > 120:
        value_text = value_text[:117] + "..."
    return NetworkFault(
        400, "HTTPBadRequest", f"Invalid input for {name}. Reason: {value_text} {reason}."
    )


def text(max_length: int = 255, *, min_length: int = 0) -> Convert:
    """Return a converter for a string of bounded length.

    NUL and surrogate characters are rejected, because databases cannot store them.
    """

    def convert(value: Any, name: str) -> str:
        if not isinstance(value, str):
            raise invalid_value(name, value, "is not a valid string")
        if not min_length <= len(value) <= max_length:
            raise invalid_value(name, value, f"must have {min_length} to {max_length} characters")
        if "\0" in value or any("\ud800" <= character <= "\udfff" for character in value):
            raise invalid_value(name, value, "contains an invalid character")
        return value

    return convert


def single_line(max_length: int = 255) -> Convert:
    """Return a converter for a single-line string without control characters.

    Such a value may be written into a configuration file.
    """
    inner = text(max_length)

    def convert(value: Any, name: str) -> str:
        string: str = inner(value, name)
        if CONTROL.search(string):
            raise invalid_value(name, value, "contains a control character")
        return string

    return convert


def optional(inner: Convert) -> Convert:
    """Wrap a converter so that it also accepts null."""

    def convert(value: Any, name: str) -> Any:
        return None if value is None else inner(value, name)

    return convert


def empty_or(inner: Convert) -> Convert:
    """Wrap a converter so that null and the empty string both become the empty string."""

    def convert(value: Any, name: str) -> Any:
        return "" if value is None or value == "" else inner(value, name)

    return convert


def boolean(value: Any, name: str) -> bool:
    """Convert a boolean, or a string or integer that represents one."""
    if isinstance(value, bool):
        return value
    if isinstance(value, int | str):
        normalised = str(value).strip().lower()
        if normalised in TRUE:
            return True
        if normalised in FALSE:
            return False
    raise invalid_value(name, value, "cannot be converted to boolean")


def integer(minimum: int = 0, maximum: int = INTEGER_MAX) -> Convert:
    """Return a converter for an integer or integer string from `minimum` to `maximum`."""

    def convert(value: Any, name: str) -> int:
        number = value
        if isinstance(value, str) and re.fullmatch(r"-?[0-9]{1,12}", value):
            number = int(value)
        if isinstance(number, bool) or not isinstance(number, int):
            raise invalid_value(name, value, "is not an integer")
        if not minimum <= number <= maximum:
            raise invalid_value(name, value, f"is not between {minimum} and {maximum}")
        return number

    return convert


def choice(*values: Any) -> Convert:
    """Return a converter that accepts only the given values."""

    def convert(value: Any, name: str) -> Any:
        if (
            isinstance(value, bool)
            or not isinstance(value, str | int | None)
            or value not in values
        ):
            raise invalid_value(name, value, f"is not in {list(values)}")
        return value

    return convert


def uuid(value: Any, name: str) -> str:
    """Validate a UUID."""
    if not isinstance(value, str) or not UUID.fullmatch(value):
        raise invalid_value(name, value, "is not a valid UUID")
    return value


def address(value: Any, name: str) -> str:
    """Normalise an IP address, rejecting a zone ID."""
    if isinstance(value, str) and "%" not in value:
        try:
            return str(ipaddress.ip_address(value))
        except ValueError:
            pass
    raise invalid_value(name, value, "is not a valid IP address")


def cidr(value: Any, name: str) -> str:
    """Normalise a CIDR, clearing its host bits."""
    if isinstance(value, str) and "%" not in value and "/" in value:
        prefix = value.rpartition("/")[2]
        try:
            if prefix.isascii() and prefix.isdigit():
                return str(ipaddress.ip_network(value, strict=False))
        except ValueError:
            pass
    raise invalid_value(name, value, "is not a valid IP subnet")


def address_or_cidr(value: Any, name: str) -> str:
    """Normalise an IP address or a CIDR."""
    return cidr(value, name) if isinstance(value, str) and "/" in value else address(value, name)


def mac(value: Any, name: str) -> str:
    """Normalise a unicast MAC address to lower case with colons."""
    normalised = value.lower().replace("-", ":") if isinstance(value, str) else ""
    if (
        not MAC.fullmatch(normalised)
        or int(normalised[:2], 16) & 1
        or normalised == "00:00:00:00:00:00"
    ):
        raise invalid_value(name, value, "is not a valid MAC address")
    return normalised


def dns_name(value: Any, name: str) -> str:
    """Validate and lower-case a DNS name (RFC 1123). It may be empty or end with a dot."""
    hostname: str = single_line(255)(value, name)
    labels = hostname.removesuffix(".").split(".")
    if hostname and not all(LABEL.fullmatch(label) for label in labels):
        raise invalid_value(name, value, "is not a valid DNS name")
    return hostname.lower()


def dns_domain(value: Any, name: str) -> str:
    """Validate a DNS domain, which must be empty or end with a dot."""
    domain = dns_name(value, name)
    if domain and not domain.endswith("."):
        raise invalid_value(name, value, "is not a fully qualified name: it must end with a dot")
    return domain


def array(inner: Convert, *, max_items: int = LIST_MAX, unique: bool = True) -> Convert:
    """Return a converter for a list, which treats null as the empty list."""

    def convert(value: Any, name: str) -> list[Any]:
        if value is None:
            return []
        if not isinstance(value, list):
            raise invalid_value(name, value, "is not a list")
        if len(value) > max_items:
            raise invalid_value(name, value, f"has more than {max_items} items")
        items = [inner(item, name) for item in value]
        if unique and len({repr(item) for item in items}) != len(items):
            raise invalid_value(name, value, "has duplicate items")
        return items

    return convert


def record(fields: Mapping[str, Convert], *required: str) -> Convert:
    """Return a converter for an object with a fixed set of attributes."""

    def convert(value: Any, name: str) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise invalid_value(name, value, "is not a dictionary")
        unknown = sorted(set(value) - set(fields))
        if unknown:
            raise invalid_value(name, unknown[0], "is not expected here")
        for key in required:
            if key not in value:
                raise invalid_value(name, value, f"lacks {key}")
        return {key: fields[key](item, f"{name}.{key}") for key, item in value.items()}

    return convert


def free_form_object(value: Any, name: str) -> dict[str, Any]:
    """Validate a free-form object of limited size, treating null as empty."""
    if value is None:
        return {}
    if not isinstance(value, dict) or len(repr(value)) > 4096 or "\\x00" in repr(value):
        raise invalid_value(name, value, "is not a valid dictionary")
    return value


def any_of(*inner: Convert) -> Convert:
    """Return a converter that uses the first of several converters that succeeds."""

    def convert(value: Any, name: str) -> Any:
        for number, converter in enumerate(inner):
            try:
                return converter(value, name)
            except NetworkFault:
                if number == len(inner) - 1:
                    raise
        raise invalid_value(
            name, value, "is not valid"
        )  # Reached only if no converters were given.

    return convert


def only_value(supported: Any) -> Convert:
    """Return a converter that accepts one value, because no others are implemented."""

    def convert(value: Any, name: str) -> Any:
        if value != supported:
            raise invalid_value(name, value, f"is not supported, only {supported!r} is")
        return supported

    return convert


def decode_attributes(
    attributes: Mapping[str, Attribute], body: Mapping[str, Any], *, new: bool
) -> dict[str, Any]:
    """Validate and normalise a resource body, adding defaults if `new` is true.

    Raises:
        Fault: 400 for an attribute that is unknown, invalid, read-only or missing.
    """
    values: dict[str, Any] = {}
    unknown = sorted(set(body) - set(attributes))
    if unknown:
        raise malformed(f"Unrecognized attribute(s) '{', '.join(unknown)[:200]}'")
    for name, value in body.items():
        attribute = attributes[name]
        if new and not attribute.post:
            raise malformed(f"Attribute '{name}' not allowed in POST")
        if not new and not attribute.put:
            raise malformed(f"Cannot update read-only attribute {name}")
        values[name] = attribute.convert(value, name)
    for name, attribute in attributes.items():
        if not new or name in values or not attribute.post:
            continue
        if attribute.default is REQUIRED:
            raise malformed(f"Failed to parse request. Required attribute '{name}' not specified")
        if attribute.default is not UNSET:
            values[name] = attribute.default
    return values


def read_only(value: Any, name: str) -> Any:
    """Reject any value. This is the converter for read-only attributes."""
    raise invalid_value(name, value, "cannot be set")


READ_ONLY = Attribute(read_only, post=False, put=False)
