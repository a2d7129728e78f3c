"""Table of the projects' auto-allocated topologies."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import id_column, text_column
from networkd.tables.metadata import metadata

topology = sa.Table(
    "network_topology",
    metadata,
    id_column("project_id"),
    text_column("network_id"),
    text_column("router_id"),
)
