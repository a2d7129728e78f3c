"""Tables for reporting hosts, their agents and operator-assigned DHCP networks."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.sql.change_log import change_table
from core.sql.table import Id, Name, column, define_table, reference
from networkd.tables.metadata import metadata


class StoredAddress(TypedDict):
    """The JSON form of `networkd.contract.Address`."""

    subnet_id: str
    address: str


class StoredRetainedPort(TypedDict):
    """The JSON form of `networkd.contract.RetainedPort`."""

    network_id: str
    number: int
    owner: str
    device_id: str
    addresses: list[StoredAddress]


class HostRow(TypedDict):
    """The latest report of a host's agent (see `networkd.contract.HostReport`)."""

    host: Annotated[Name, column(primary_key=True)]
    version: str
    tunnel_address: str
    ports: list[str]
    routers: list[str]
    physical: dict[str, str]
    mtus: dict[str, int]
    faults: dict[str, str]
    retained: dict[str, StoredRetainedPort]
    migrating_ports: Annotated[dict[str, str], column(server_default="{}")]
    started_us: int
    heartbeat_us: int


host = define_table("network_host", metadata, HostRow)

change = change_table("network_change", metadata)


class SentStateRow(TypedDict):
    """A port or router that was sent to a host, which has not confirmed its removal."""

    host: Annotated[Name, column(primary_key=True)]
    resource_id: Id


sent_state = define_table("network_sent_state", metadata, SentStateRow)


class AgentRow(TypedDict):
    """One of the Neutron agents that the API shows for a host."""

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
    """An operator's assignment of a network to a host's DHCP agent."""

    network_id: Annotated[str, reference("network_network.id", primary_key=True)]
    host: Annotated[Name, column(primary_key=True)]


dhcp = define_table("network_dhcp", metadata, DhcpRow)
