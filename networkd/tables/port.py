"""Tables for ports, their addresses and their security groups."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import (
    NAME_CHARS,
    flag_column,
    number_column,
    object_column,
    reference,
    text_column,
    time_column,
)
from networkd.tables.metadata import metadata, partial_unique_index, standard

port = sa.Table(
    "network_port",
    metadata,
    *standard(),
    reference("network_id", "network_network.id"),
    text_column("mac_address"),
    flag_column("admin_state_up"),
    text_column("status"),
    text_column("device_id", NAME_CHARS, index=True),
    text_column("device_owner", NAME_CHARS),
    text_column("host", NAME_CHARS, index=True),
    text_column("vnic_type"),
    object_column("profile"),
    flag_column("port_security_enabled"),
    object_column("allowed_address_pairs"),
    object_column("extra_dhcp_opts"),
    text_column("dns_name", NAME_CHARS),
    time_column("dns_name_set_us"),
    sa.UniqueConstraint("network_id", "mac_address"),
    sa.Index(None, "network_id", "host"),
)
partial_unique_index(
    "uq_network_port_dhcp", "device_owner = 'network:dhcp'", port.c.network_id, port.c.device_id
)

address = sa.Table(
    "network_address",
    metadata,
    reference("subnet_id", "network_subnet.id", primary_key=True),
    text_column("address", primary_key=True),
    # The address bytes in hexadecimal, which sort correctly, unlike the text form.
    text_column("packed"),
    reference("port_id", "network_port.id", index=True),
    number_column("position"),
    sa.UniqueConstraint("subnet_id", "packed"),
)

quarantine = sa.Table(
    "network_quarantine",
    metadata,
    reference("subnet_id", "network_subnet.id", primary_key=True),
    text_column("address", primary_key=True),
    text_column("port_id"),
    sa.Column(
        "host",
        sa.String(NAME_CHARS),
        sa.ForeignKey("network_host.host", ondelete="CASCADE"),
        primary_key=True,
        index=True,
    ),
    number_column("number"),  # Number of the last change before the address left the host.
)

port_group = sa.Table(
    "network_port_group",
    metadata,
    reference("port_id", "network_port.id", primary_key=True),
    reference("group_id", "network_security_group.id", primary_key=True, index=True),
)
