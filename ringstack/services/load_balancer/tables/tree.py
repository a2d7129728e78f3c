"""The rows of a load balancer and of the resources below it.

A column has the name of its attribute in Octavia's API. Every row below a load balancer has a
`loadbalancer_id`, so one query for each table loads the whole tree.
"""

from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.sql.quota import quota_table
from core.sql.table import Id, Indexed, Name, Text, column, define_table, new_metadata, reference

BalancerId = Annotated[str, reference("balancer_loadbalancer.id", index=True)]
ListenerId = Annotated[str, reference("balancer_listener.id", index=True)]
PoolId = Annotated[str, reference("balancer_pool.id", index=True)]
PoolLink = Annotated[str, reference("balancer_pool.id", ondelete="SET NULL", index=True)]


class ResourceRow(TypedDict):
    """The columns that all resources have."""

    id: Id
    project_id: Indexed
    admin_state_up: bool
    provisioning_status: str
    operating_status: str
    tags: list[str]
    created_us: int
    updated_us: int | None


class LoadBalancerRow(ResourceRow):
    """A load balancer.

    Attributes:
        owns_vip_port: False if the client supplied the port, which then outlives the load balancer.
        host: The host that runs the load balancer, or None before placement.
        version: Increases with each change to the load balancer or to a resource below it.
        failovers: The number of failover requests.
        fault: The reason for the provisioning status `ERROR`, or "".
    """

    name: Name
    description: Name
    provider: str
    vip_address: str
    vip_port_id: Indexed
    vip_subnet_id: str
    vip_network_id: str
    vip_sg_ids: list[str]
    owns_vip_port: bool
    host: Annotated[str, column(255, index=True)] | None
    version: int
    failovers: int
    fault: Text


class ListenerRow(ResourceRow):
    """A listener and its statistics. Timeouts are in milliseconds."""

    loadbalancer_id: BalancerId
    name: Name
    description: Name
    protocol: str
    protocol_port: int
    connection_limit: int  # -1 means unlimited.
    default_pool_id: PoolLink | None
    insert_headers: dict[str, str]  # The values are "true" or "false", in any letter case.
    timeout_client_data: int
    timeout_member_connect: int
    timeout_member_data: int
    timeout_tcp_inspect: int
    allowed_cidrs: list[str] | None
    default_tls_container_ref: Name | None
    sni_container_refs: list[str]
    tls_ciphers: Text | None
    tls_versions: list[str] | None
    alpn_protocols: list[str] | None
    hsts_max_age: int | None
    hsts_include_subdomains: bool
    hsts_preload: bool
    active_connections: int
    bytes_in: int
    bytes_out: int
    request_errors: int
    total_connections: int


class CertificateRow(TypedDict):
    """A copy of a listener's certificate and key, sealed with the listener's ID as its name.

    With the copy, the listener still works after its secret is deleted or has expired.
    """

    listener_id: Annotated[str, reference("balancer_listener.id", primary_key=True)]
    reference: Annotated[str, column(255, primary_key=True)]
    sealed: bytes


class SessionPersistence(TypedDict):
    """A pool's session persistence. Only the type `APP_COOKIE` has a cookie name."""

    type: str
    cookie_name: str | None


class PoolRow(ResourceRow):
    """A pool."""

    loadbalancer_id: BalancerId
    name: Name
    description: Name
    protocol: str
    lb_algorithm: str
    session_persistence: SessionPersistence | None


class MemberRow(ResourceRow):
    """A member. Without a `subnet_id`, the member is reached from the subnet of the VIP."""

    loadbalancer_id: BalancerId
    pool_id: PoolId
    name: Name
    address: str
    protocol_port: int
    subnet_id: str | None
    weight: int
    backup: bool
    monitor_address: str | None
    monitor_port: int | None


class HealthMonitorRow(ResourceRow):
    """A pool's health monitor. `delay` and `timeout` are in seconds."""

    loadbalancer_id: BalancerId
    pool_id: PoolId
    name: Name
    type: str
    delay: int
    timeout: int
    max_retries: int
    max_retries_down: int
    http_method: str | None
    http_version: float | None
    url_path: Text | None
    expected_codes: str | None
    domain_name: Name | None


class L7PolicyRow(ResourceRow):
    """An L7 policy. The positions of a listener's policies start at 1."""

    loadbalancer_id: BalancerId
    listener_id: ListenerId
    name: Name
    description: Name
    action: str
    position: int
    redirect_pool_id: PoolLink | None
    redirect_url: Name | None
    redirect_prefix: Name | None
    redirect_http_code: int | None


class L7RuleRow(ResourceRow):
    """An L7 rule. A policy matches a request if all of its enabled rules match."""

    loadbalancer_id: BalancerId
    l7policy_id: Annotated[str, reference("balancer_l7policy.id", index=True)]
    type: str
    compare_type: str
    key: Name | None
    value: Name
    invert: bool


class HostRow(TypedDict):
    """A host whose agent has reported. `problem` is empty if it can run load balancers."""

    host: Annotated[Name, column(primary_key=True)]
    problem: Text


metadata = new_metadata()
host = define_table("balancer_host", metadata, HostRow)
loadbalancer = define_table("balancer_loadbalancer", metadata, LoadBalancerRow)
pool = define_table("balancer_pool", metadata, PoolRow)
listener = define_table(
    "balancer_listener",
    metadata,
    ListenerRow,
    sa.UniqueConstraint("loadbalancer_id", "protocol_port"),
)
certificate = define_table("balancer_certificate", metadata, CertificateRow)
member = define_table("balancer_member", metadata, MemberRow)
healthmonitor = define_table("balancer_healthmonitor", metadata, HealthMonitorRow)
l7policy = define_table("balancer_l7policy", metadata, L7PolicyRow)
l7rule = define_table("balancer_l7rule", metadata, L7RuleRow)
limits = quota_table("balancer_quota", metadata)
