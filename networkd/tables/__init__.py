"""SQL tables of the Networking service. Their names start with `network_`."""

from __future__ import annotations

from core.sql.quota import quota_table
from networkd.tables import host, network, port, router, security_group, topology
from networkd.tables.metadata import metadata

quota = quota_table("network_quota", metadata)

__all__ = [
    "host",
    "metadata",
    "network",
    "port",
    "quota",
    "router",
    "security_group",
    "topology",
]
