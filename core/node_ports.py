"""The TCP ports of a cluster node, as offsets from its `cluster_listen` port. Pure.

The node daemon has offset 0, and the objectd processes count upwards from 1. Guests cannot reach
any port up to `OFFSET_MAX`.
"""

from __future__ import annotations

OBJECTD_OFFSET_MAX = 120
ETCD_CLIENT = 121
ETCD_PEER = 122
PATRONI = 123
POSTGRESQL = 124
DATABASE_PROXY = 125  # HAProxy, on the loopback address only.
LIVE_MIGRATION = range(126, 129)
OFFSET_MAX = 128


def node_port(address: str, offset: int) -> int:
    """Return the port at an offset from a node's address, which is `[tls:]HOST:PORT`."""
    return int(address.rpartition(":")[2]) + offset
