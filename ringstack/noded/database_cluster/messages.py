"""The bodies of the `DATABASE_*` operations of `ringstack.noded.wire`. Pure."""

from __future__ import annotations

from typing import Literal

import msgspec

from ringstack.noded.database_cluster.layout import Cluster, Seat


class NodeReport(msgspec.Struct, frozen=True):
    """A node's readiness for the database cluster, and its progress.

    Attributes:
        wall_us: The node's clock.
        active_format: The active shared format.
        is_root: True if the node's daemons run as root, and can therefore install packages.
        missing_packages: The packages that the node lacks for the requested role.
        postgresql_versions: The installed major versions.
        port_problems: A description of each required port that is unavailable.
        directory: The location of a seat's files.
        free_bytes: The free space at that location.
        without: The node's setting of that name.
        cluster_id: The ID of the database cluster in the node's record, if it has one.
        seat: The node's seat.
        database: "", "managed" or "external", as of the start of the node daemon.
        daemons: The supervised daemons, each with "" if it is ready, or else the reason.
        seat_files: The seat's directory if it has any files of etcd or PostgreSQL, or else "".
    """

    wall_us: int
    active_format: int
    is_root: bool = False
    missing_packages: tuple[str, ...] = ()
    postgresql_versions: tuple[int, ...] = ()
    port_problems: tuple[str, ...] = ()
    directory: str = ""
    free_bytes: int = 0
    without: tuple[str, ...] = ()
    cluster_id: str = ""
    seat: Seat | None = None
    database: str = ""
    daemons: dict[str, str] = {}
    seat_files: str = ""


MANAGED, EXTERNAL = "managed", "external"


class Enrollment(msgspec.Struct, frozen=True):
    """The cluster's description and a node's PEM client certificate."""

    cluster: Cluster
    certificate: bytes


class Install(msgspec.Struct, frozen=True, tag=True):
    """Step that installs the missing packages."""

    is_controller: bool


class CreateKeys(msgspec.Struct, frozen=True, tag=True):
    """Step that creates the missing keys of these kinds, and returns the public keys by kind."""

    kinds: tuple[Literal["member", "client"], ...]


class Configure(msgspec.Struct, frozen=True, tag=True):
    """Step that stores a node's certificates and record, after which its daemons start.

    `certificates` and `authority_keys` are PEM by kind. Only a controller gets a seat and the keys.
    """

    cluster: Cluster
    certificates: dict[str, bytes]
    seat: Seat | None = None
    authority_keys: dict[str, bytes] = {}


class Establish(msgspec.Struct, frozen=True, tag=True):
    """Step that records that a seat has replicated."""

    seat_id: str


class Vacate(msgspec.Struct, frozen=True, tag=True):
    """Step that stops a seat's daemons and deletes its files, unless the node has another seat."""

    seat_id: str
    keep_keys: bool = False


class UseDatabase(msgspec.Struct, frozen=True, tag=True):
    """Step that makes the managed database the node's database."""

    cluster_id: str


class DropConnections(msgspec.Struct, frozen=True, tag=True):
    """Step that disconnects other nodes, whose daemons then locate the API again."""


Step = Install | CreateKeys | Configure | Establish | Vacate | UseDatabase | DropConnections


class StepRequest(msgspec.Struct, frozen=True):
    """One step. Every step is idempotent."""

    step: Step
