"""Rules that relate the attributes of one resource, and the defaults that depend on its type.

Each function receives the row as it will be stored, completes it in place, and raises Fault 400.
"""

from __future__ import annotations

import ipaddress
import ssl
from collections.abc import Mapping
from typing import Any

from core.api.fault import bad_request
from core.json_types import JsonObject
from ringstack.services.load_balancer.api.bodies import check_regex
from ringstack.services.load_balancer.api.faults import invalid, invalid_option
from ringstack.services.load_balancer.api.kinds import by_name
from ringstack.services.load_balancer.tables import tree as tables

HTTP_LISTENERS = ("HTTP", "TERMINATED_HTTPS")
POOL_PROTOCOLS = {  # By listener protocol. Every listener also accepts PROXY and PROXYV2.
    "TCP": ("HTTP", "HTTPS", "TCP"),
    "HTTP": ("HTTP",),
    "HTTPS": ("HTTPS", "TCP"),
    "TERMINATED_HTTPS": ("HTTP",),
}
TLS13_SUITES = ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256")
TLS12_SUITES = tuple(
    f"ECDHE-{key}-{cipher}"
    for cipher in ("AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305")
    for key in ("ECDSA", "RSA")
)
TLS_DEFAULTS = {
    "tls_ciphers": ":".join(TLS13_SUITES + TLS12_SUITES),
    "tls_versions": ["TLSv1.2", "TLSv1.3"],
    "alpn_protocols": ["h2", "http/1.1", "http/1.0"],
}
HTTP_DEFAULTS = {"http_method": "GET", "url_path": "/", "expected_codes": "200"}
POLICY_TARGETS = {
    "REDIRECT_TO_POOL": "redirect_pool_id",
    "REDIRECT_TO_URL": "redirect_url",
    "REDIRECT_PREFIX": "redirect_prefix",
}


def certificate_references(listener: Mapping[str, Any]) -> list[str]:
    """Return the secrets that a listener's row or request body names."""
    default = listener.get("default_tls_container_ref")
    return [*([default] if default else []), *(listener.get("sni_container_refs") or ())]


def check_listener(row: tables.ListenerRow, balancer: tables.LoadBalancerRow) -> None:
    """Check a listener's headers, allowed CIDRs and TLS options."""
    protocol = row["protocol"]
    if row["insert_headers"] and protocol not in HTTP_LISTENERS:
        raise invalid_option("insert-headers", f"a {protocol} protocol listener.")
    if row["connection_limit"] == 0:
        raise invalid("connection_limit must be -1 (unlimited) or at least 1.")
    networks = [ipaddress.ip_network(cidr, strict=False) for cidr in row["allowed_cidrs"] or ()]
    for network in networks:
        if network.version != ipaddress.ip_address(balancer["vip_address"]).version:
            raise invalid(f"CIDR {network} IP version incompatible with VIP IP version.")
    if networks and balancer["vip_sg_ids"]:
        raise invalid("Allowed CIDRs are not allowed when using custom VIP Security Groups.")
    row["allowed_cidrs"] = list(dict.fromkeys(map(str, networks))) or None
    if row["hsts_max_age"] is None and (row["hsts_include_subdomains"] or row["hsts_preload"]):
        raise invalid("hsts_include_subdomains and hsts_preload require hsts_max_age.")
    if protocol != "TERMINATED_HTTPS":
        if certificate_references(row):
            raise invalid(
                f"Certificate container references are not allowed on {protocol} "
                "protocol listeners."
            )
        if options := [
            name for name in (*TLS_DEFAULTS, "hsts_max_age") if row.get(name) is not None
        ]:
            raise invalid(f"{options[0]} requires the TERMINATED_HTTPS protocol.")
        return
    if not certificate_references(row):
        raise invalid(
            "An SNI or default certificate container reference must be provided for "
            "TERMINATED_HTTPS protocol listeners."
        )
    by_name(row).update({name: row.get(name) or value for name, value in TLS_DEFAULTS.items()})
    if older := [name for name in str(row["tls_ciphers"]).split(":") if name not in TLS13_SUITES]:
        if unknown := [name for name in older if name.startswith("TLS_")]:
            raise invalid_option(unknown[0], "tls_ciphers")
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).set_ciphers(":".join(older))
        except ssl.SSLError:
            raise invalid_option(row["tls_ciphers"], "tls_ciphers") from None


def check_protocols(listener: tables.ListenerRow, pool: tables.PoolRow) -> None:
    """Check that a listener can send its traffic to a pool."""
    if pool["protocol"] not in {"PROXY", "PROXYV2", *POOL_PROTOCOLS[listener["protocol"]]}:
        raise invalid(
            f"The pool protocol '{pool['protocol']}' is invalid while the listener protocol is "
            f"'{listener['protocol']}'."
        )


def check_pool(row: tables.PoolRow) -> None:
    """Check a pool's required attributes and its session persistence."""
    for name in ("protocol", "lb_algorithm"):
        if row.get(name) is None:
            raise bad_request(f"Invalid input for field/attribute {name}. Mandatory field missing.")
    if persistence := row["session_persistence"]:
        kind, cookie_name = persistence["type"], persistence.get("cookie_name")
        if kind == "APP_COOKIE" and not cookie_name:
            raise invalid(
                'Field "cookie_name" must be specified when using the "APP_COOKIE" '
                "session persistence type."
            )
        if kind != "APP_COOKIE" and cookie_name:
            raise invalid(
                'Field "cookie_name" can only be specified when using the '
                '"APP_COOKIE" session persistence type.'
            )
        row["session_persistence"] = {"type": kind, "cookie_name": cookie_name}


def check_monitor(row: tables.HealthMonitorRow) -> None:
    """Check that only an HTTP or HTTPS monitor has HTTP options."""
    if row["type"] not in {"HTTP", "HTTPS"}:
        for name in (*HTTP_DEFAULTS, "http_version", "domain_name"):
            if row.get(name) is not None:
                raise invalid_option(name, f"health monitors of type {row['type']}")
        return
    by_name(row).update({name: row.get(name) or value for name, value in HTTP_DEFAULTS.items()})
    row["expected_codes"] = str(row["expected_codes"]).replace(" ", "")
    row["http_version"] = float(row["http_version"] or 1.0)
    if row["http_version"] not in {1.0, 1.1}:
        raise invalid_option(row["http_version"], "http_version")
    if row["domain_name"] and row["http_version"] == 1.0:
        raise invalid_option("http_version 1.0", "health monitors with a domain_name")


def check_policy(row: tables.L7PolicyRow, values: JsonObject) -> None:
    """Check an L7 policy's target. In the request's `values`, a target implies its action."""
    actions = [action for action, target in POLICY_TARGETS.items() if values.get(target)]
    row["action"] = values.get("action") or (actions[0] if actions else row["action"])
    for action, target in POLICY_TARGETS.items():
        if action == row["action"] and not row.get(target):
            raise bad_request(f"Invalid L7 Policy arguments: {action} requires {target}")
        if action != row["action"]:
            if action in actions:
                raise bad_request(f"Invalid L7 Policy arguments: {target} requires {action}")
            by_name(row)[target] = None
    if row["redirect_url"] or row["redirect_prefix"]:
        row["redirect_http_code"] = row["redirect_http_code"] or 302
    elif values.get("redirect_http_code"):
        raise invalid_option("redirect_http_code", f"the action {row['action']}")
    else:
        row["redirect_http_code"] = None


def check_rule(row: tables.L7RuleRow, values: JsonObject) -> None:
    """Check an L7 rule's key and comparison."""
    try:
        if row["type"] not in {"HEADER", "COOKIE"}:
            if values.get("key"):
                raise ValueError(f"L7 rule type {row['type']} does not use a key")
            row["key"] = None
        elif not row["key"]:
            raise ValueError(f"L7 rule type {row['type']} requires a key")
        if row["type"] == "FILE_TYPE" and row["compare_type"] not in {"EQUAL_TO", "REGEX"}:
            raise ValueError("invalid comparison type for rule type")
        if row["compare_type"] == "REGEX":
            check_regex(row["value"])
    except ValueError as error:
        raise bad_request(f"Error parsing L7Rule: {error}") from None
