"""Types of Networking API attribute values, for `core.api.validation`. Pure.

Addresses and DNS names are normalised.
"""

from __future__ import annotations

import ipaddress
import re
from contextlib import suppress
from typing import Annotated, TypedDict, TypeVar

from core.api.fields import UNIQUE, Flag, ShortText, Uuid
from core.api.validation import check, closed, coerce, length
from core.json_types import JsonObject

T = TypeVar("T")

MAC = re.compile(r"(?:[0-9a-f]{2}:){5}[0-9a-f]{2}")
LABEL = re.compile(r"(?!-)[a-zA-Z0-9-]{1,63}(?<!-)")
CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
INTEGER_MAX = 2**31 - 1
LIST_MAX = 1000


def _check_single_line(value: str) -> None:
    if CONTROL.search(value):
        raise ValueError("contains a control character")


def _address(value: object) -> str:
    """Normalise an IP address, rejecting a zone ID."""
    if isinstance(value, str) and "%" not in value:
        with suppress(ValueError):
            return str(ipaddress.ip_address(value))
    raise ValueError("is not a valid IP address")


def _cidr(value: object) -> str:
    """Normalise a CIDR, clearing its host bits."""
    if isinstance(value, str) and re.fullmatch(r"[^%]*/[0-9]+", value):
        with suppress(ValueError):
            return str(ipaddress.ip_network(value, strict=False))
    raise ValueError("is not a valid IP subnet")


def _address_or_cidr(value: object) -> str:
    return _cidr(value) if isinstance(value, str) and "/" in value else _address(value)


def _mac(value: object) -> str:
    """Normalise a unicast MAC address to lower case with colons."""
    mac = value.lower().replace("-", ":") if isinstance(value, str) else ""
    if not MAC.fullmatch(mac) or int(mac[:2], 16) & 1 or mac == "00:00:00:00:00:00":
        raise ValueError("is not a valid MAC address")
    return mac


def _dns_name(value: object) -> object:
    """Validate and lower-case a DNS name (RFC 1123). It may be empty or end with a dot."""
    if not isinstance(value, str):
        return value
    if value and not all(LABEL.fullmatch(label) for label in value.removesuffix(".").split(".")):
        raise ValueError("is not a valid DNS name")
    return value.lower()


def _check_fully_qualified(domain: str) -> None:
    if domain and not domain.endswith("."):
        raise ValueError("is not a fully qualified name: it must end with a dot")


def _check_profile(profile: JsonObject) -> None:
    if len(repr(profile)) > 4096 or "\\x00" in repr(profile):
        raise ValueError("is not a valid dictionary")


def _only_false(value: object) -> bool:
    if value != 0:
        raise ValueError("is not supported, only False is")
    return False


def _only_null(value: object) -> None:
    if value is not None:
        raise ValueError("is not supported, only None is")


NULL_AS_EMPTY = coerce(lambda value: "" if value is None else value)  # For a string.

# A string that may be written into a configuration file.
Line = Annotated[str, check(_check_single_line)]
ShortLine = Annotated[Line, length(0, 64)]
LongLine = Annotated[Line, length(0, 255)]
Address = Annotated[str, coerce(_address)]
Cidr = Annotated[str, coerce(_cidr)]
AddressOrCidr = Annotated[str, coerce(_address_or_cidr)]
Mac = Annotated[str, coerce(_mac)]
DnsName = Annotated[ShortText, coerce(_dns_name)]
DnsDomain = Annotated[DnsName, check(_check_fully_qualified)]
Profile = Annotated[
    JsonObject, coerce(lambda value: {} if value is None else value), check(_check_profile)
]
# Attributes of features that are not implemented.
OnlyFalse = Annotated[bool, coerce(_only_false)] | None
OnlyNull = Annotated[None, coerce(_only_null)]
Array = Annotated[list[T], coerce(lambda value: [] if value is None else value)]
UniqueArray = Annotated[Array[T], length(0, LIST_MAX), UNIQUE]


@closed
class FixedIpRequest(TypedDict, total=False):
    """A request for an address, or for any address in a subnet."""

    subnet_id: Uuid
    ip_address: Address


@closed
class GatewayInfo(TypedDict, total=False):
    """The `external_gateway_info` of a router."""

    network_id: Uuid | None
    enable_snat: Flag
    external_fixed_ips: Annotated[Array[FixedIpRequest], length(0, 20)]
