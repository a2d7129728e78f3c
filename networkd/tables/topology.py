"""Table of the projects' auto-allocated topologies."""

from __future__ import annotations

from typing import TypedDict

from core.sql.table import Id, define_table
from networkd.tables.metadata import metadata


class TopologyRow(TypedDict):
    """A project's auto-allocated network and router."""

    project_id: Id
    network_id: str
    router_id: str


topology = define_table("network_topology", metadata, TopologyRow)
