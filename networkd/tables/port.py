"""Tables for ports, their addresses and their security groups."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.json_types import JsonObject
from core.sql.table import Id, Name, Text, column, define_table, reference
from networkd.tables.metadata import StandardRow, metadata, partial_unique_index


class AddressPair(TypedDict):
    """An additional source that a port may use. `ip_address` may be a CIDR."""

    mac_address: str
    ip_address: str


class ExtraDhcpOption(TypedDict):
    """A DHCP option that is sent to one port."""

    opt_name: str
    opt_value: str
    ip_version: int


class PortRow(StandardRow):
    """A network interface. `host` is empty while the port is unbound."""

    network_id: Annotated[str, reference("network_network.id")]
    mac_address: str
    admin_state_up: bool
    status: str
    device_id: Annotated[Name, column(index=True)]
    device_owner: Name
    host: Annotated[Name, column(index=True)]
    # The target of a live migration in progress (see `networkd.port_migration`).
    migrating_to: Annotated[Name, column(index=True, server_default="")]
    # The hosts from which the running guest was live-migrated, separated by spaces. Its DHCP lease
    # may still name their DHCP ports as its name server and its route to the metadata service.
    former_hosts: Annotated[Text, column(server_default="")]
    vnic_type: str
    profile: JsonObject
    port_security_enabled: bool
    allowed_address_pairs: list[AddressPair]
    extra_dhcp_opts: list[ExtraDhcpOption]
    dns_name: Name
    dns_name_set_us: int


port = define_table(
    "network_port",
    metadata,
    PortRow,
    sa.UniqueConstraint("network_id", "mac_address"),
    sa.Index(None, "network_id", "host"),
)
partial_unique_index(
    "uq_network_port_dhcp", "device_owner = 'network:dhcp'", port.c.network_id, port.c.device_id
)


class AddressRow(TypedDict):
    """One of a port's fixed IPs."""

    subnet_id: Annotated[str, reference("network_subnet.id", primary_key=True)]
    address: Id
    # The address bytes in hexadecimal, which sort correctly, unlike the text form.
    packed: str
    port_id: Annotated[str, reference("network_port.id", index=True)]
    position: int


address = define_table(
    "network_address",
    metadata,
    AddressRow,
    sa.UniqueConstraint("subnet_id", "packed"),
)


class QuarantineRow(TypedDict):
    """An address that left a host, which has not confirmed its removal."""

    subnet_id: Annotated[str, reference("network_subnet.id", primary_key=True)]
    address: Id
    port_id: str
    host: Annotated[Name, reference("network_host.host", primary_key=True, index=True)]
    number: int  # Number of the last change before the address left the host.


quarantine = define_table("network_quarantine", metadata, QuarantineRow)


class PortGroupRow(TypedDict):
    """A port's membership in a security group."""

    port_id: Annotated[str, reference("network_port.id", primary_key=True)]
    group_id: Annotated[str, reference("network_security_group.id", primary_key=True, index=True)]


port_group = define_table("network_port_group", metadata, PortGroupRow)
