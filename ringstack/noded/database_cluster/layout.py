"""The description of the managed database cluster, and of one node's part in it. Pure."""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec

from core.rpc.membership import Membership

SHARED_FORMAT = 4  # The first shared format with high availability.
CONTROLLER_COUNT = 3
DATABASE = "ringstack"
ROLE = "ringstack"  # The owner of the database, as which every node connects.
SUPERUSER = "postgres"
REPLICATOR = "replicator"

# The names of the supervised daemons.
ETCD, PATRONI, HAPROXY = "etcd", "patroni", "haproxy"

# Two authorities keep client certificates out of etcd and Patroni, which check only the issuer.
MEMBER: Final = "member"
CLIENT: Final = "client"


class Cluster(msgspec.Struct, frozen=True):
    """The facts that all nodes share.

    Attributes:
        id: A random identifier, which distinguishes the cluster from any earlier one.
        first_controllers: The controller nodes until the membership list names them.
        postgresql_version: The major version, which replication requires on all controllers.
        authorities: The PEM certificates of the `MEMBER` and `CLIENT` authorities.
    """

    id: str
    first_controllers: tuple[str, ...]
    postgresql_version: int
    authorities: dict[str, str]


class Seat(msgspec.Struct, frozen=True):
    """A controller node's membership of etcd and Patroni.

    Attributes:
        id: A random name for the member's directory, so that no member adopts older files.
        is_founder: True for the three members that create the cluster, and False for a replacement.
        is_established: True once the member has replicated. It then never starts without its files.
    """

    id: str
    is_founder: bool
    is_established: bool = False


class Record(msgspec.Struct, frozen=True):
    """A node's stored state. `directory` holds the files of the seat, if the node has one.

    A relative `directory` starts at the data directory.
    """

    cluster: Cluster
    seat: Seat | None = None
    directory: str = ""


def controllers_of(cluster: Cluster, membership: Membership) -> tuple[str, ...]:
    """Return the names of the current controller nodes."""
    return membership.controllers or cluster.first_controllers


def common_name(kind: str, node: str) -> str:
    """Return the name in a node's `MEMBER` or `CLIENT` certificate, of at most 59 characters.

    `pg_stat_ssl` truncates `/CN=NAME` to 63 characters, and a session whose name is not recognized
    there is ended as that of a removed node.
    """
    return f"{kind}-{node[:27]}-{hashlib.sha256(node.encode()).hexdigest()[:24]}"


def host_of(address: str) -> str:
    """Return the host of `[tls:]HOST:PORT`. An IPv6 address keeps its brackets."""
    return address.removeprefix("tls:").rpartition(":")[0]


def loopback_host(address: str) -> str:
    """Return the host of the listeners that serve only the node at `address`.

    Nodes on one machine can have different loopback addresses and the same ports.
    """
    host = host_of(address)
    return host if host.startswith("127.") else "127.0.0.1"
