"""Validation of security group rules. Pure.

A rule has one direction and one IP version. It may have a protocol with ports, or an ICMP type and
code. It may also have one remote: a prefix, a security group or an address group.
"""

from __future__ import annotations

import ipaddress
from typing import Annotated

from core.api.fault import Fault
from core.api.fields import Integer
from core.api.validation import between, coerce, validate
from networkd.fault import NetworkFault, bad_request
from networkd.protocols import NUMBERS, number_of
from networkd.tables.security_group import SecurityGroupRuleRow

WITH_PORTS = frozenset({"tcp", "udp", "sctp", "dccp", "udplite", "6", "17", "132", "33", "136"})
ICMP = frozenset({"icmp", "icmpv6", "ipv6-icmp", "1", "58"})
ONLY_V6 = frozenset(
    {"41", "43", "44", "58", "59", "60"}
    | {"icmpv6", "ipv6-encap", "ipv6-frag", "ipv6-icmp", "ipv6-nonxt", "ipv6-opts", "ipv6-route"}
)


PortNumber = Annotated[Integer, between(0, 65_535)]


def _protocol(value: object) -> str | None:
    """Normalise a protocol name or number to a string, or to None for any protocol.

    An unsupported protocol raises a 400 fault.
    """
    if value is None or (isinstance(value, str) and value in {"", "any"}):
        return None
    text = (
        str(value).lower() if isinstance(value, str | int) and not isinstance(value, bool) else ""
    )
    if text in NUMBERS:
        return text
    if text.isascii() and text.isdigit() and len(text) < 4 and int(text) < 256:
        return str(int(text))
    raise bad_request(
        f"Security group rule protocol {str(value)[:80]} not supported. Only protocol values "
        f"{sorted(NUMBERS)} and integer representations [0 to 255] are supported.",
        "SecurityGroupRuleInvalidProtocol",
    )


def _port_value(value: object) -> int | None:
    """Validate a port number or an ICMP type or code, or raise a 400 fault."""
    if value is None:
        return None
    try:
        return validate(value, PortNumber)
    except Fault:
        raise _rule_error("InvalidPortValue", f"Invalid value for port {str(value)[:80]}") from None


def _ethertype(value: object) -> str:
    """Normalise `IPv4` or `IPv6`, ignoring case. Other values raise a 400 fault."""
    normalised = (
        {"ipv4": "IPv4", "ipv6": "IPv6"}.get(value.lower()) if isinstance(value, str) else None
    )
    if normalised is None:
        raise bad_request(
            f"Security group rule for ethertype '{str(value)[:80]}' not supported. Allowed "
            "values are ['IPv4', 'IPv6'].",
            "SecurityGroupRuleInvalidEtherType",
        )
    return normalised


def _prefix(value: object) -> str | None:
    """Validate a remote prefix, or raise ValueError.

    A single address becomes a full-length prefix.
    """
    if value is None or value == "":
        return None
    if isinstance(value, str) and "%" not in value:
        try:
            net = ipaddress.ip_network(value, strict=False)
        except ValueError:
            raise ValueError("is not a valid CIDR") from None
        return value if "/" in value else str(net)
    raise ValueError("is not a valid CIDR")


Protocol = Annotated[str | None, coerce(_protocol)]
PortValue = Annotated[int | None, coerce(_port_value)]
Ethertype = Annotated[str, coerce(_ethertype)]
RemotePrefix = Annotated[str | None, coerce(_prefix)]


def normalize_prefix(text: str | None) -> str | None:
    """Return a prefix with its host bits cleared."""
    return None if text is None else str(ipaddress.ip_network(text, strict=False))


def check(rule: SecurityGroupRuleRow) -> None:
    """Raise a 400 fault if the fields of a rule are inconsistent."""
    kind = rule["protocol"]
    version = 4 if rule["ethertype"] == "IPv4" else 6
    if kind in ONLY_V6 and version == 4:
        raise _rule_error(
            "EthertypeConflictWithProtocol",
            f"Invalid ethertype {rule['ethertype']} for protocol {kind}.",
        )
    remotes = [
        name
        for name in ("remote_ip_prefix", "remote_group_id", "remote_address_group_id")
        if rule[name] is not None
    ]
    if len(remotes) > 1:
        raise _rule_error(
            "MultipleRemoteEntities", f"Only one of {', '.join(remotes)} may be given."
        )
    if rule["remote_ip_prefix"] is not None:
        net = ipaddress.ip_network(rule["remote_ip_prefix"], strict=False)
        if net.version != version:
            raise _rule_error(
                "RuleParameterConflict",
                f"Conflicting value ethertype {rule['ethertype']} for CIDR "
                f"{rule['remote_ip_prefix']}",
            )
    _check_ports(kind, rule["port_range_min"], rule["port_range_max"])


def _check_ports(kind: str | None, low: int | None, high: int | None) -> None:
    if low is None and high is None:
        return
    if kind is None:
        raise _rule_error(
            "ProtocolRequiredWithPorts", "Must also specify protocol if port range is given."
        )
    if kind in ICMP:
        _check_icmp(low, high)
    elif kind not in WITH_PORTS:
        raise _rule_error(
            "InvalidProtocolForPort",
            f"Invalid protocol {kind} for port range, only supported for TCP, UDP, UDPLITE, "
            "SCTP and DCCP.",
        )
    elif low is None or high is None or low > high:
        raise _rule_error(
            "InvalidPortRange", "For TCP/UDP protocols, port_range_min must be <= port_range_max"
        )
    elif low == 0:
        raise _rule_error("InvalidPortValue", "Invalid value for port 0")


def _check_icmp(low: int | None, high: int | None) -> None:
    for name, value in (("type (port-range-min)", low), ("code (port-range-max)", high)):
        if value is not None and value > 255:
            raise _rule_error(
                "InvalidIcmpValue", f"Invalid value for ICMP {name} {value}. It must be 0 to 255."
            )
    if low is None:
        raise _rule_error(
            "MissingIcmpType",
            f"ICMP code (port-range-max) {high} is provided but ICMP type (port-range-min) is "
            "missing.",
        )


def _rule_error(kind: str, message: str) -> NetworkFault:
    return bad_request(message, f"SecurityGroup{kind}")


def are_equivalent(rule: SecurityGroupRuleRow, other: SecurityGroupRuleRow) -> bool:
    """Return True if two rules of a group are equivalent."""
    return _identity(rule) == _identity(other)


def _identity(rule: SecurityGroupRuleRow) -> tuple[object, ...]:
    cidr = normalize_prefix(rule["remote_ip_prefix"])
    return (
        rule["direction"],
        rule["ethertype"],
        # Neutron does not treat `ip` as a duplicate of a rule without a protocol.
        rule["protocol"] is None,
        number_of(rule["protocol"], rule["ethertype"]),
        rule["port_range_min"],
        rule["port_range_max"],
        None if cidr in {"0.0.0.0/0", "::/0"} else cidr,
        rule["remote_group_id"],
        rule["remote_address_group_id"],
    )
