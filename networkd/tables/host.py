"""Tables for reporting hosts, their agents and operator-assigned DHCP networks."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from core.sql.change_log import change_table
from core.sql.table import Id, Name, column, define_table, reference
from networkd.tables.metadata import metadata


class HostRow(TypedDict):
    """A row of `network_host`."""

    host: Annotated[Name, column(primary_key=True)]
    version: str
    tunnel_address: str
    ports: Any
    routers: Any
    physical: Any
    mtus: Any
    faults: Any
    retained: Any
    started_us: int
    heartbeat_us: int


host = define_table("network_host", metadata, HostRow)

change = change_table("network_change", metadata)


class SentStateRow(TypedDict):
    """A row of `network_sent_state`."""

    # Ports and routers that were sent to a host and whose removal it has not confirmed.
    host: Annotated[Name, column(primary_key=True)]
    resource_id: Id


sent_state = define_table("network_sent_state", metadata, SentStateRow)


class AgentRow(TypedDict):
    """A row of `network_agent`."""

    id: Id
    host: Annotated[Name, column(index=True)]
    kind: str
    description: Name
    admin_state_up: bool
    created_us: int


agent = define_table(
    "network_agent",
    metadata,
    AgentRow,
    sa.UniqueConstraint("host", "kind"),
)


class DhcpRow(TypedDict):
    """A row of `network_dhcp`."""

    network_id: Annotated[str, reference("network_network.id", primary_key=True)]
    host: Annotated[Name, column(primary_key=True)]


dhcp = define_table("network_dhcp", metadata, DhcpRow)
