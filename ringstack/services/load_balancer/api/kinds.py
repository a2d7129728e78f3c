"""The seven resource types of the API, as data."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Generic, TypeGuard, TypeVar, cast

from core.api.fault import Fault
from core.json_types import JsonObject
from core.sql.quota import Quota
from core.sql.table import Table
from ringstack.services.load_balancer.api import bodies
from ringstack.services.load_balancer.tables import tree as tables
from ringstack.services.load_balancer.tables.tree import ResourceRow

R = TypeVar("R", bound=ResourceRow)
STATISTICS = ("active_connections", "bytes_in", "bytes_out", "request_errors", "total_connections")
PROVIDERS = {
    "amphora": "The Octavia Amphora driver.",
    "octavia": "Deprecated alias of the Octavia Amphora driver.",
    "haproxy": "HAProxy in a network namespace on a host. All providers use this driver.",
}


@dataclass(frozen=True, eq=False)
class Kind(Generic[R]):
    """A resource type.

    Attributes:
        name: The key of a body, and the name in policy rules and quotas.
        label: The name in error messages.
        defaults: The defaults of optional columns, other than null and the common ones.
        constants: The attributes of unsupported features, with the values that responses show.
        hidden: The columns that responses omit.
        parent: The type whose ID is part of this type's path.
    """

    name: str
    plural: str
    label: str
    table: Table[R]
    create_body: type
    update_body: type
    defaults: JsonObject = field(default_factory=dict)
    constants: JsonObject = field(default_factory=dict)
    hidden: tuple[str, ...] = ("loadbalancer_id",)
    parent: Kind[Any] | None = None

    @property
    def key(self) -> str:
        """The key of one resource in a body."""
        return "rule" if self.name == "l7rule" else self.name

    def default(self, column: str) -> object:
        """Return the value of a column that a request omits or sets to null."""
        common = {"name": "", "description": "", "admin_state_up": True, "tags": []}
        return (common | self.defaults).get(column)


def is_kind(_row: ResourceRow, actual: Kind[Any], expected: Kind[R]) -> TypeGuard[R]:
    """Return True if a row of the type `actual` has the type `expected`, and narrow the row."""
    return actual is expected


def by_name(row: ResourceRow) -> JsonObject:
    """Return the same row, for access to columns whose names are known only at run time."""
    return cast("JsonObject", row)


BALANCER = Kind(
    "loadbalancer",
    "loadbalancers",
    "Load Balancer",
    tables.loadbalancer,
    bodies.NewBalancer,
    bodies.BalancerUpdate,
    defaults={"provider": "amphora", "vip_sg_ids": [], "version": 0, "failovers": 0, "fault": ""},
    constants=dict.fromkeys(("flavor_id", "availability_zone", "vip_qos_policy_id"))
    | {"additional_vips": [], "vip_vnic_type": "normal"},
    hidden=("owns_vip_port", "host", "version", "failovers"),
)
LISTENER = Kind(
    "listener",
    "listeners",
    "Listener",
    tables.listener,
    bodies.NewListener,
    bodies.ListenerUpdate,
    defaults={
        "connection_limit": -1,
        "insert_headers": {},
        "timeout_client_data": 50_000,
        "timeout_member_connect": 5000,
        "timeout_member_data": 50_000,
        "timeout_tcp_inspect": 0,
        "sni_container_refs": [],
        "hsts_include_subdomains": False,
        "hsts_preload": False,
        **dict.fromkeys(STATISTICS, 0),
    },
    constants=dict.fromkeys(("client_ca_tls_container_ref", "client_crl_container_ref"))
    | {"client_authentication": "NONE"},
    hidden=("loadbalancer_id", *STATISTICS),
)
POOL = Kind(
    "pool",
    "pools",
    "Pool",
    tables.pool,
    bodies.NewPool,
    bodies.PoolUpdate,
    constants=dict.fromkeys(("tls_container_ref", "ca_tls_container_ref", "crl_container_ref"))
    | dict.fromkeys(("tls_ciphers", "tls_versions", "alpn_protocols"))
    | {"tls_enabled": False},
)
MEMBER = Kind(
    "member",
    "members",
    "Member",
    tables.member,
    bodies.NewMember,
    bodies.MemberUpdate,
    defaults={"weight": 1, "backup": False},
    constants={"vnic_type": "normal"},
    hidden=("loadbalancer_id", "pool_id"),
    parent=POOL,
)
MONITOR = Kind(
    "healthmonitor",
    "healthmonitors",
    "Health Monitor",
    tables.healthmonitor,
    bodies.NewMonitor,
    bodies.MonitorUpdate,
    defaults={"max_retries_down": 3},
    hidden=("loadbalancer_id", "pool_id"),
)
L7POLICY = Kind(
    "l7policy",
    "l7policies",
    "L7Policy",
    tables.l7policy,
    bodies.NewPolicy,
    bodies.PolicyUpdate,
    defaults={"position": 2**31 - 1},
)
L7RULE = Kind(
    "l7rule",
    "rules",
    "L7Rule",
    tables.l7rule,
    bodies.NewRule,
    bodies.RuleUpdate,
    defaults={"invert": False},
    hidden=("loadbalancer_id", "l7policy_id"),
    parent=L7POLICY,
)
KINDS: tuple[Kind[Any], ...] = (BALANCER, LISTENER, POOL, MEMBER, MONITOR, L7POLICY, L7RULE)
# The types whose rows belong to a row of another type, and are deleted with it.
CHILDREN: dict[Kind[Any], tuple[Kind[Any], ...]] = {
    BALANCER: (LISTENER, POOL),
    LISTENER: (L7POLICY,),
    POOL: (MEMBER, MONITOR),
    L7POLICY: (L7RULE,),
}
QUOTA = Quota(
    tables.limits,
    defaults={kind.name: 200 for kind in KINDS}
    | {"loadbalancer": 10, "member": 1000, "l7rule": 1000},
    usage={kind.name: kind.table for kind in KINDS},
    translate=lambda error: Fault(403, f"Quota has been met for resources: {error.resource}"),
)
