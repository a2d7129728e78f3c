"""Tables for reporting hosts, their agents and operator-assigned DHCP networks."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.change_log import change_table
from core.sql.columns import (
    NAME_CHARS,
    flag_column,
    id_column,
    object_column,
    reference,
    text_column,
    time_column,
)
from networkd.tables.metadata import metadata

host = sa.Table(
    "network_host",
    metadata,
    text_column("host", NAME_CHARS, primary_key=True),
    text_column("version"),
    text_column("tunnel_address"),
    object_column("ports"),
    object_column("routers"),
    object_column("physical"),
    object_column("mtus"),
    object_column("faults"),
    object_column("retained"),
    time_column("started_us"),
    time_column("heartbeat_us"),
)

change = change_table("network_change", metadata)

# Ports and routers that were sent to a host and whose removal it has not confirmed.
sent_state = sa.Table(
    "network_sent_state",
    metadata,
    text_column("host", NAME_CHARS, primary_key=True),
    text_column("resource_id", primary_key=True),
)

agent = sa.Table(
    "network_agent",
    metadata,
    id_column(),
    text_column("host", NAME_CHARS, index=True),
    text_column("kind"),
    text_column("description", NAME_CHARS),
    flag_column("admin_state_up"),
    time_column("created_us"),
    sa.UniqueConstraint("host", "kind"),
)

dhcp = sa.Table(
    "network_dhcp",
    metadata,
    reference("network_id", "network_network.id", primary_key=True),
    text_column("host", NAME_CHARS, primary_key=True),
)
