"""Tables for hosts, host aggregates, server groups, migrations and quotas."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from computed.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, column, define_table


class HostRow(TypedDict):
    """A row of `compute_host`."""

    id: Id  # Also the ID of its resource provider and hypervisor.
    name: Annotated[Name, column(unique=True)]
    number: Annotated[int, column(unique=True)]
    service_id: str
    capacity: Any
    disabled: bool
    disabled_reason: Name | None
    forced_down: bool
    created_us: int
    updated_us: int
    heartbeat_us: int
    # Version of the desired state when the host was last idle.
    version: Annotated[str, column(server_default="")]
    # Guests on the host that are unknown to this database.
    unknown_guests: Annotated[Any, column(server_default="[]")]


host = define_table("compute_host", metadata, HostRow)


class SentStateRow(TypedDict):
    """A row of `compute_sent_state`."""

    id: Id
    host: Name
    server_id: str
    devices: Any  # Attachment and port IDs.


sent_state = define_table(
    "compute_sent_state",
    metadata,
    SentStateRow,
    sa.UniqueConstraint("host", "server_id"),
)


class AggregateRow(TypedDict):
    """A row of `compute_aggregate`."""

    id: Id
    number: Annotated[int, column(unique=True)]
    name: Annotated[Name, column(unique=True)]
    metadata: Any
    hosts: Any
    created_us: int
    updated_us: int | None


aggregate = define_table("compute_aggregate", metadata, AggregateRow)


class ServerGroupRow(TypedDict):
    """A row of `compute_server_group`."""

    id: Id
    project_id: Indexed
    user_id: str
    name: Name
    policy: Annotated[str, column(32)]
    rules: Any
    created_us: int


server_group = define_table("compute_server_group", metadata, ServerGroupRow)


class MigrationRow(TypedDict):
    """A row of `compute_migration`."""

    id: Id
    number: Annotated[int, column(unique=True)]
    server_id: Indexed
    project_id: str
    user_id: str
    kind: Annotated[str, column(16)]  # One of resize, migration or evacuation.
    status: Annotated[str, column(32)]
    source: Name | None
    target: Name | None
    old_flavor_id: Name | None
    new_flavor_id: Name | None
    created_us: int
    updated_us: int


migration = define_table("compute_migration", metadata, MigrationRow)


class QuotaRow(TypedDict):
    """A row of `compute_quota`."""

    project_id: Annotated[Name, column(primary_key=True)]
    # Empty for the whole project.
    user_id: Annotated[Name, column(primary_key=True)]
    resource: Id
    hard_limit: int


quota = define_table("compute_quota", metadata, QuotaRow)


class QuotaClassRow(TypedDict):
    """A row of `compute_quota_class`."""

    name: Annotated[Name, column(primary_key=True)]
    resource: Id
    hard_limit: int


quota_class = define_table("compute_quota_class", metadata, QuotaClassRow)
