"""The types of request bodies. Pure.

Every string that reaches HAProxy's configuration has a pattern without control characters.
A null value selects the attribute's default.
"""

import ipaddress
import re
from typing import Annotated, Any, Literal, Required, TypedDict

from core.api.fields import UNIQUE, Flag, Integer, QuotaLimit, ShortText, Uuid
from core.api.validation import between, check, closed, length, matches

URL_CHARACTER = r"(?:[A-Za-z0-9._~!$&'()*+,;=:@/?-]|%[0-9A-Fa-f]{2})"
METADATA_ADDRESSES = ("fd00:ec2::254",)  # The other metadata addresses are link-local.


def _check_unset(value: object) -> None:
    if value and value != "NONE":
        raise ValueError("is not supported by this cloud's load balancers")


def _check_address(text: str) -> None:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise ValueError("should be IPv4 or IPv6 format") from None
    if (
        address.is_loopback
        or address.is_link_local
        or address.is_multicast
        or address.is_reserved  # Includes the broadcast address and IPv4-mapped addresses.
        or address.packed[0] == 0
        or str(address) in METADATA_ADDRESSES
    ):
        raise ValueError(
            f"{text} is a loopback, link-local, metadata, multicast or reserved address"
        )


def _check_cidr(text: str) -> None:
    try:
        ipaddress.ip_network(text, strict=False)
    except ValueError:
        raise ValueError("should be IPv4 or IPv6 CIDR format") from None


def _check_codes(text: str) -> None:
    first, _, last = text.partition("-")
    if last and last < first:
        raise ValueError("is an empty range")


def check_regex(text: str) -> None:
    """Raise ValueError unless the text is a regular expression."""
    try:
        # HAProxy matches bytes. Unicode ranges would also take up to 0.2 s to compile.
        re.compile(text.encode())
    except (re.error, OverflowError) as error:
        raise ValueError(f"Unable to parse regular expression: {error}") from None


Unsupported = Annotated[Any, check(_check_unset)]  # Clients send these with their defaults.
Address = Annotated[str, matches(r"[0-9A-Fa-f:.]{2,45}"), check(_check_address)]
Cidr = Annotated[str, matches(r"[0-9A-Fa-f:.]{2,45}(/[0-9]{1,3})?"), check(_check_cidr)]
Port = Annotated[Integer, between(1, 65535)]
Milliseconds = Annotated[Integer, between(0, 2**31 - 1)]
Seconds = Annotated[Integer, between(1, 2_147_483)]
Retries = Annotated[Integer, between(1, 10)]
Token = Annotated[str, matches(r"[A-Za-z0-9!#$%&'*+.^_`|~-]{1,255}")]
Url = Annotated[str, length(1, 255), matches(rf"https?://(?![/?#])(?:{URL_CHARACTER}|[#\[\]])+")]
Reference = Annotated[str, length(1, 255)]
RuleValue = Annotated[str, matches(r"[ -~]{1,255}")]
Action = Literal["REDIRECT_TO_POOL", "REDIRECT_TO_URL", "REDIRECT_PREFIX", "REJECT"]
Algorithm = Literal["ROUND_ROBIN", "LEAST_CONNECTIONS", "SOURCE_IP", "SOURCE_IP_PORT"]
RuleType = Literal["HOST_NAME", "PATH", "FILE_TYPE", "HEADER", "COOKIE"]
Comparison = Literal["REGEX", "STARTS_WITH", "ENDS_WITH", "CONTAINS", "EQUAL_TO"]
Method = Literal["GET", "HEAD", "POST", "PUT", "DELETE", "TRACE", "OPTIONS", "PATCH", "CONNECT"]
Header = Literal["X-Forwarded-For", "X-Forwarded-Port", "X-Forwarded-Proto"]


class _Common(TypedDict, total=False):
    admin_state_up: Flag | None
    tags: Annotated[list[ShortText], length(0, 128)] | None


class _NameOption(_Common, total=False):
    name: ShortText | None


class _TextOptions(_NameOption, total=False):
    description: ShortText | None


class _Owned(TypedDict, total=False):
    project_id: Annotated[str, length(0, 64)] | None
    tenant_id: Annotated[str, length(0, 64)] | None


class _RuleOptions(_Common, total=False):
    key: Token | None
    invert: Flag | None


@closed
class RuleUpdate(_RuleOptions, total=False):
    """A change to an L7 rule."""

    type: RuleType
    compare_type: Comparison
    value: RuleValue


@closed
class NewRule(_RuleOptions, _Owned):
    """A new L7 rule."""

    type: RuleType
    compare_type: Comparison
    value: RuleValue


@closed
class MemberUpdate(_NameOption, total=False):
    """A change to a member."""

    weight: Annotated[Integer, between(0, 256)] | None
    backup: Flag | None
    monitor_address: Address | None
    monitor_port: Port | None


@closed
class NewMember(MemberUpdate, _Owned, total=False):
    """A new member."""

    address: Required[Address]
    protocol_port: Required[Port]
    subnet_id: Uuid | None
    request_sriov: Unsupported


class _MonitorOptions(_NameOption, total=False):
    max_retries_down: Retries | None
    http_method: Method | None
    http_version: Annotated[float, between(1.0, 1.1)] | None
    url_path: Annotated[str, length(1, 2048), matches(rf"/{URL_CHARACTER}*")] | None
    expected_codes: (
        Annotated[
            str,
            length(3, 64),
            matches(r"[1-5][0-9]{2}(-[1-5][0-9]{2}|( *, *[1-5][0-9]{2})*)"),
            check(_check_codes),
        ]
        | None
    )
    domain_name: Annotated[str, matches(r"[A-Za-z0-9][A-Za-z0-9.-]{0,254}")] | None


@closed
class MonitorUpdate(_MonitorOptions, total=False):
    """A change to a health monitor."""

    delay: Seconds
    timeout: Seconds
    max_retries: Retries


@closed
class NestedMonitor(_MonitorOptions, _Owned):
    """The health monitor of a new pool."""

    type: Literal["HTTP", "HTTPS", "TCP", "TLS-HELLO"]
    delay: Seconds
    timeout: Seconds
    max_retries: Retries


@closed
class NewMonitor(NestedMonitor):
    """A new health monitor."""

    pool_id: Uuid


@closed
class Persistence(TypedDict, total=False):
    """A pool's session persistence."""

    type: Required[Literal["SOURCE_IP", "HTTP_COOKIE", "APP_COOKIE"]]
    cookie_name: Token | None
    persistence_timeout: Unsupported
    persistence_granularity: Unsupported


@closed
class PoolUpdate(_TextOptions, total=False):
    """A change to a pool."""

    lb_algorithm: Algorithm
    session_persistence: Persistence | None
    tls_enabled: Unsupported
    tls_container_ref: Unsupported
    ca_tls_container_ref: Unsupported
    crl_container_ref: Unsupported
    tls_ciphers: Unsupported
    tls_versions: Unsupported
    alpn_protocols: Unsupported


@closed
class NestedPool(PoolUpdate, _Owned, total=False):
    """A pool inside another new resource. With only a name, it refers to a pool of the request."""

    protocol: Literal["TCP", "HTTP", "HTTPS", "PROXY", "PROXYV2"]
    members: Annotated[list[NewMember], length(0, 1000)] | None
    healthmonitor: NestedMonitor | None


@closed
class NewPool(NestedPool, total=False):
    """A new pool."""

    loadbalancer_id: Uuid | None
    listener_id: Uuid | None


class _PolicyOptions(_TextOptions, total=False):
    position: Annotated[Integer, between(1, 2**31 - 1)] | None
    redirect_pool_id: Uuid | None
    redirect_url: Url | None
    redirect_prefix: Url | None
    redirect_http_code: Literal[301, 302, 303, 307, 308] | None


@closed
class PolicyUpdate(_PolicyOptions, total=False):
    """A change to an L7 policy."""

    action: Action


@closed
class NestedPolicy(_PolicyOptions, _Owned, total=False):
    """An L7 policy of a new listener."""

    action: Required[Action]
    redirect_pool: NestedPool | None
    rules: Annotated[list[NewRule], length(0, 50)] | None


@closed
class NewPolicy(NestedPolicy):
    """A new L7 policy."""

    listener_id: Uuid


@closed
class ListenerUpdate(_TextOptions, total=False):
    """A change to a listener."""

    connection_limit: Annotated[Integer, between(-1, 2**31 - 1)] | None
    default_pool_id: Uuid | None
    insert_headers: dict[Header, Annotated[str, matches("(?i:true|false)")]] | None
    timeout_client_data: Milliseconds | None
    timeout_member_connect: Milliseconds | None
    timeout_member_data: Milliseconds | None
    timeout_tcp_inspect: Milliseconds | None
    allowed_cidrs: Annotated[list[Cidr], length(0, 100)] | None
    default_tls_container_ref: Reference | None
    sni_container_refs: Annotated[list[Reference], length(0, 25), UNIQUE] | None
    tls_ciphers: Annotated[str, matches(r"[A-Za-z0-9:+!@=_.-]{1,2048}")] | None
    tls_versions: Annotated[list[Literal["TLSv1.2", "TLSv1.3"]], length(1, 2)] | None
    alpn_protocols: Annotated[list[Literal["http/1.0", "http/1.1", "h2"]], length(1, 3)] | None
    hsts_max_age: Annotated[Integer, between(0, 2**31 - 1)] | None
    hsts_include_subdomains: Flag | None
    hsts_preload: Flag | None
    client_authentication: Unsupported
    client_ca_tls_container_ref: Unsupported
    client_crl_container_ref: Unsupported


@closed
class NestedListener(ListenerUpdate, _Owned, total=False):
    """A listener of a new load balancer."""

    protocol: Required[Literal["TCP", "HTTP", "HTTPS", "TERMINATED_HTTPS"]]
    protocol_port: Required[Port]
    default_pool: NestedPool | None
    l7policies: Annotated[list[NestedPolicy], length(0, 200)] | None


@closed
class NewListener(NestedListener):
    """A new listener."""

    loadbalancer_id: Uuid


@closed
class BalancerUpdate(_TextOptions, total=False):
    """A change to a load balancer."""

    vip_sg_ids: Annotated[list[Uuid], length(0, 20), UNIQUE] | None
    vip_qos_policy_id: Unsupported


@closed
class NewBalancer(BalancerUpdate, _Owned, total=False):
    """A new load balancer."""

    vip_address: Address | None
    vip_port_id: Uuid | None
    vip_subnet_id: Uuid | None
    vip_network_id: Uuid | None
    provider: Annotated[str, length(0, 64)] | None
    listeners: Annotated[list[NestedListener], length(0, 200)] | None
    pools: Annotated[list[NestedPool], length(0, 200)] | None
    additional_vips: Unsupported
    availability_zone: Unsupported
    flavor_id: Unsupported


@closed
class QuotaUpdate(TypedDict, total=False):
    """New limits. `load_balancer` and `health_monitor` are deprecated names."""

    loadbalancer: QuotaLimit | None
    load_balancer: QuotaLimit | None
    listener: QuotaLimit | None
    pool: QuotaLimit | None
    member: QuotaLimit | None
    healthmonitor: QuotaLimit | None
    health_monitor: QuotaLimit | None
    l7policy: QuotaLimit | None
    l7rule: QuotaLimit | None
