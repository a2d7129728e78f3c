"""Tables for hosts, host aggregates, server groups, migrations and quotas."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

import sqlalchemy as sa

from computed.tables.metadata import metadata
from core.sql.quota import LimitTable
from core.sql.table import Id, Indexed, Name, column, define_table


class HostCapacity(TypedDict):
    """A host's last reported `computed.contract.Capacity`."""

    vcpus: int
    memory_mb: int
    disk_gb: int
    hypervisor_type: str
    hypervisor_version: int
    hostname: str
    host_ip: NotRequired[str]
    cpu_info: NotRequired[dict[str, str]]
    traits: NotRequired[list[str]]
    migration_address: NotRequired[str]
    cpu_vendor: NotRequired[str]
    cpu_features: NotRequired[str]


class HostLiveness(TypedDict):
    """The columns of a host that determine its status."""

    name: str
    forced_down: bool
    heartbeat_us: int
    disabled: bool


class HostHealth(TypedDict):
    """The columns of a host that automatic evacuation reads."""

    name: str
    heartbeat_us: int
    shutdown_us: int
    disabled: bool


class HostRow(TypedDict):
    """A compute host, registered by its agent's first report."""

    id: Id  # Also the ID of its resource provider and hypervisor.
    name: Annotated[Name, column(unique=True)]
    number: Annotated[int, column(unique=True)]
    service_id: str
    capacity: HostCapacity
    disabled: bool
    disabled_reason: Name | None
    forced_down: bool
    created_us: int
    updated_us: int
    heartbeat_us: int
    # Version of the desired state when the host was last idle.
    version: Annotated[str, column(server_default="")]
    # Guests on the host that are unknown to this database.
    unknown_guests: Annotated[list[str], column(server_default="[]")]
    # Time of the host's latest clean shutdown, or 0.
    shutdown_us: Annotated[int, column(server_default="0")]


host = define_table("compute_host", metadata, HostRow)


class SentStateRow(TypedDict):
    """A server and its devices that were sent to a host as desired state."""

    id: Id
    host: Name
    server_id: str
    devices: list[str]  # Attachment and port IDs.


sent_state = define_table(
    "compute_sent_state",
    metadata,
    SentStateRow,
    sa.UniqueConstraint("host", "server_id"),
)


class AggregateRow(TypedDict):
    """A host aggregate: a named set of hosts with metadata."""

    id: Id
    number: Annotated[int, column(unique=True)]
    name: Annotated[Name, column(unique=True)]
    metadata: dict[str, str]
    hosts: list[str]
    created_us: int
    updated_us: int | None


aggregate = define_table("compute_aggregate", metadata, AggregateRow)


class GroupRules(TypedDict, total=False):
    """The rules of an anti-affinity group."""

    max_server_per_host: int


class ServerGroupRow(TypedDict):
    """A server group with its affinity or anti-affinity policy."""

    id: Id
    project_id: Indexed
    user_id: str
    name: Name
    policy: Annotated[str, column(32)]
    rules: GroupRules
    created_us: int


server_group = define_table("compute_server_group", metadata, ServerGroupRow)


class LiveMigrationState(TypedDict):
    """The state of a live migration (see `computed.migration_protocol`)."""

    phase: str
    address: str  # The target's migration address.
    abort: bool  # The source must keep the guest.
    refuse: bool  # The target must discard a guest that it has not resumed.
    cancelled: bool  # A client requested the abort.
    force_complete: bool
    source_state: str
    target_state: str
    reason: str  # The first cause of a failure.
    memory_total: int  # In bytes, like the next two keys.
    memory_processed: int
    memory_remaining: int


class MigrationRow(TypedDict):
    """A move of a server to another flavor or host."""

    id: Id
    number: Annotated[int, column(unique=True)]
    server_id: Indexed
    project_id: str
    user_id: str
    kind: Annotated[str, column(16)]  # resize, migration, live-migration or evacuation.
    status: Annotated[str, column(32, index=True)]
    source: Name | None
    target: Name | None
    old_flavor_id: Name | None
    new_flavor_id: Name | None
    live: LiveMigrationState | None
    created_us: int
    updated_us: int


migration = define_table("compute_migration", metadata, MigrationRow)


class QuotaRow(TypedDict):
    """The limit of one resource for a project, or for a user in a project."""

    project_id: Annotated[Name, column(primary_key=True)]
    # Empty for the whole project.
    user_id: Annotated[Name, column(primary_key=True)]
    resource: Id
    hard_limit: int


quota = define_table("compute_quota", metadata, QuotaRow)


class QuotaClassRow(TypedDict):
    """The limit of one resource in a quota class."""

    name: Annotated[Name, column(primary_key=True)]
    resource: Id
    hard_limit: int


quota_class = define_table("compute_quota_class", metadata, QuotaClassRow)
project_limits = LimitTable(
    quota.c.project_id, quota.c.resource, quota.c.hard_limit, quota.c.user_id
)
class_limits = LimitTable(quota_class.c.name, quota_class.c.resource, quota_class.c.hard_limit)
