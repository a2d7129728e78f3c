"""Messages between the Load Balancer API and host agents: desired state and reports. Pure.

An agent long-polls `GET /load-balancer/host/HOST?seen=VERSION&wait_s=S` for its `HostState`. It
fetches each changed `Balancer` from `/load-balancer/host/HOST/ID`, and posts a `HostReport` to
`/load-balancer/host/HOST`. Fields have the names and units of Octavia's API. Resources that are
administratively down or being deleted are omitted.
"""

from __future__ import annotations

import msgspec

ONLINE, ERROR, DRAINING = "ONLINE", "ERROR", "DRAINING"


class Member(msgspec.Struct, frozen=True):
    """A backend server."""

    id: str
    address: str
    protocol_port: int
    weight: int = 1
    backup: bool = False
    monitor_address: str | None = None
    monitor_port: int | None = None


class Monitor(msgspec.Struct, frozen=True):
    """A health monitor. `delay` and `timeout` are in seconds."""

    type: str
    delay: int
    timeout: int
    max_retries: int
    max_retries_down: int = 3
    http_method: str | None = None
    http_version: float | None = None
    url_path: str | None = None
    expected_codes: str | None = None
    domain_name: str | None = None


class Persistence(msgspec.Struct, frozen=True):
    """A pool's session persistence."""

    type: str
    cookie_name: str | None = None


class Pool(msgspec.Struct, frozen=True):
    """A pool of members."""

    id: str
    protocol: str
    lb_algorithm: str = "ROUND_ROBIN"
    session_persistence: Persistence | None = None
    monitor: Monitor | None = None
    members: tuple[Member, ...] = ()


class Rule(msgspec.Struct, frozen=True):
    """An L7 rule."""

    type: str
    compare_type: str
    value: str
    key: str | None = None
    invert: bool = False


class Policy(msgspec.Struct, frozen=True):
    """An L7 policy, which matches a request if it has rules and all of them match."""

    action: str
    rules: tuple[Rule, ...] = ()
    redirect_pool_id: str | None = None
    redirect_url: str | None = None
    redirect_prefix: str | None = None
    redirect_http_code: int | None = None


class Counters(msgspec.Struct, frozen=True):
    """A listener's statistics. All but `active_connections` count from its creation."""

    active_connections: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    request_errors: int = 0
    total_connections: int = 0


class Listener(msgspec.Struct, frozen=True):
    """A listener. Timeouts are in milliseconds.

    Attributes:
        certificates: PEM texts, each with a chain and its private key. The default one is first.
        policies: The L7 policies, in the order of their positions.
    """

    id: str
    protocol: str
    protocol_port: int
    default_pool_id: str | None = None
    connection_limit: int = -1
    insert_headers: dict[str, str] = {}
    timeout_client_data: int = 50_000
    timeout_member_connect: int = 5_000
    timeout_member_data: int = 50_000
    timeout_tcp_inspect: int = 0
    allowed_cidrs: tuple[str, ...] | None = None
    certificates: tuple[str, ...] = ()
    tls_ciphers: str | None = None
    tls_versions: tuple[str, ...] | None = None
    alpn_protocols: tuple[str, ...] | None = None
    hsts_max_age: int | None = None
    hsts_include_subdomains: bool = False
    hsts_preload: bool = False
    policies: tuple[Policy, ...] = ()


class Balancer(msgspec.Struct, frozen=True):
    """The desired state of a load balancer.

    Attributes:
        failovers: The number of failovers. A new value replaces HAProxy instead of reloading it.
        port_ids: The ports that the network agent must have connected first.
        counters: The stored statistics by listener ID, from which a new host continues.
    """

    id: str
    version: int
    vip_address: str
    vip_port_id: str
    failovers: int = 0
    port_ids: tuple[str, ...] = ()
    listeners: tuple[Listener, ...] = ()
    pools: tuple[Pool, ...] = ()
    counters: dict[str, Counters] = {}


class HostState(msgspec.Struct, frozen=True):
    """The version of each load balancer of a host, by ID. `version` is a digest of these."""

    version: str
    balancers: dict[str, int] = {}


class Status(msgspec.Struct, frozen=True):
    """The observed state of a load balancer.

    Attributes:
        fault: The reason why `version` could not be applied, or "".
        members: The health of each monitored member, by ID.
        counters: The statistics of each listener, by ID.
    """

    version: int
    fault: str = ""
    members: dict[str, str] = {}
    counters: dict[str, Counters] = {}


class HostReport(msgspec.Struct, frozen=True):
    """An agent's report. Repeating a report changes nothing.

    Attributes:
        problem: The reason why the host cannot run load balancers, or "".
        balancers: The statuses that have changed since the last accepted report, by ID.
    """

    problem: str = ""
    balancers: dict[str, Status] = {}
