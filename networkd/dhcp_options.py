"""Validation of extra DHCP options, so that the API accepts only valid dnsmasq lines. Pure.

dnsmasq reports a bad line in its options file only in its own log. Names and values are therefore
checked against dnsmasq's tables: `dnsmasq --help dhcp` and `dhcp6`, and `dhcp-common.c` for the
options whose values are addresses.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import ip_address

NAMES: Mapping[int, Mapping[str, int]] = {
    4: {
        "all-subnets-local": 27,
        "arp-timeout": 35,
        "boot-file-size": 13,
        "bootfile-name": 67,
        "classless-static-route": 121,
        "client-arch": 93,
        "client-interface-id": 94,
        "client-machine-id": 97,
        "default-ttl": 23,
        "dns-server": 6,
        "domain-name": 15,
        "domain-search": 119,
        "ethernet-encap": 36,
        "extension-path": 18,
        "ip-forward-enable": 19,
        "ipv6-only": 108,
        "irc-server": 74,
        "log-server": 7,
        "lpr-server": 9,
        "max-datagram-reassembly": 22,
        "mobile-ip-home": 68,
        "mtu": 26,
        "netbios-dd": 45,
        "netbios-nodetype": 46,
        "netbios-ns": 44,
        "netbios-scope": 47,
        "netmask": 1,
        "nis+-domain": 64,
        "nis+-server": 65,
        "nis-domain": 40,
        "nis-server": 41,
        "nntp-server": 71,
        "non-local-source-routing": 20,
        "ntp-server": 42,
        "policy-filter": 21,
        "pop3-server": 70,
        "posix-timezone": 100,
        "rapid-commit": 80,
        "root-path": 17,
        "router": 3,
        "router-discovery": 31,
        "router-solicitation": 32,
        "server-ip-address": 255,
        "sip-server": 120,
        "smtp-server": 69,
        "static-route": 33,
        "swap-server": 16,
        "t1": 58,
        "t2": 59,
        "tcp-keepalive": 38,
        "tcp-ttl": 37,
        "tftp-server": 66,
        "tftp-server-address": 150,
        "time-offset": 2,
        "trailer-encapsulation": 34,
        "tzdb-timezone": 101,
        "user-class": 77,
        "vendor-class": 60,
        "vendor-id-encap": 125,
        "x-windows-dm": 49,
        "x-windows-fs": 48,
    },
    6: {
        "bootfile-param": 60,
        "bootfile-url": 59,
        "dns-server": 23,
        "domain-search": 24,
        "information-refresh-time": 32,
        "nis+-domain": 30,
        "nis+-server": 28,
        "nis-domain": 29,
        "nis-server": 27,
        "ntp-server": 56,
        "posix-timezone": 41,
        "sip-server": 22,
        "sip-server-domain": 21,
        "sntp-server": 31,
        "tzdb-timezone": 42,
    },
}
ADDRESS_OPTIONS = {  # Options for which dnsmasq accepts only addresses.
    4: frozenset(
        {1, 3, 6, 7, 9, 16, 21, 28, 32, 33, 41, 42, 44, 45, 48, 49, 50, 54, 65, 68, 69, 70, 71, 74}
        | {150, 255}
    ),
    6: frozenset({22, 23, 27, 28, 31}),
}
# For IPv4: options that are always strings, options that reject numbers, and the pattern that
# dnsmasq reads as addresses in all other options.
STRING_OPTIONS = frozenset({12, 15, 17, 18, 40, 51, 58, 59, 64, 66, 67, 100, 101, 119})
NON_NUMERIC_OPTIONS = frozenset({43, 52, 55, 56, 57, 61, 81, 82, 118})
NUMERIC = re.compile(r"-?[0-9]+")
NUMBER = re.compile(r"[0-9]{1,9}")
ADDRESS_LIKE = re.compile(r"(?=.*[0-9])(?=.*[./, ])[0-9./, ]+")
NUMBER_MAX = {4: 254, 6: 65_535}
MESSAGE_TYPE = 53  # Reserved for the DHCP protocol itself.
OPTION_PREFIXES = {4: "option", 6: "option6"}
VALUE = re.compile(r"[A-Za-z0-9 ._:/,;=+@%~()\[\]{}$?&!*-]{0,255}")


class OtherVersion(ValueError):
    """An option value that is an address of the other IP version.

    Such an option is accepted but is not sent to guests. Clients of IPv6 networks send these
    options without specifying `ip_version`.
    """


def number(name: str, version: int) -> int:
    """Return an option's number from its name or numeric string, or raise ValueError."""
    if NUMBER.fullmatch(name) and 0 < int(name) <= NUMBER_MAX[version]:
        code = int(name)
        if version == 6 or code != MESSAGE_TYPE:
            return code
    if name.lower() not in NAMES[version]:
        raise ValueError(f"{name[:80]!r} is not a valid IPv{version} DHCP option")
    return NAMES[version][name.lower()]


def line(name: str, value: str, version: int) -> str:
    """Return the dnsmasq options file line for a DHCP option.

    Raises:
        ValueError: dnsmasq does not know the option or would reject its value. The subclass
            `OtherVersion` is harmless.
    """
    code = number(name, version)
    if not VALUE.fullmatch(value):
        raise ValueError(f"{value[:80]!r} is not a valid DHCP option value")
    if version == 4 and code in NON_NUMERIC_OPTIONS and NUMERIC.fullmatch(value):
        raise ValueError(f"option {name} does not accept a number")
    if value and code in ADDRESS_OPTIONS[version]:
        for item in value.split(","):
            _check_address(item.strip(" []" if version == 6 else " "), name, version)
    elif version == 4 and code not in STRING_OPTIONS and ADDRESS_LIKE.fullmatch(value):
        for item in value.split(","):
            _check_address(item.partition("/")[0].strip(), name, version)
    option_key = (
        name if name.isdecimal() and version == 4 else f"{OPTION_PREFIXES[version]}:{name.lower()}"
    )
    return f"{option_key},{value}" if value else option_key


def _check_address(text: str, name: str, version: int) -> None:
    message = f"{text[:80]!r} is not an IPv{version} address, which option {name} requires"
    try:
        parsed = ip_address(text)
    except ValueError:
        raise ValueError(message) from None
    if parsed.version != version:
        raise OtherVersion(message)
