"""SQL tables of the Networking service. Their names start with `network_`."""

from __future__ import annotations

from networkd.tables import host, network, port, quota, router, security_group, topology
from networkd.tables.metadata import metadata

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
