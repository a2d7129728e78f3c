"""Contracts for the remote dependencies of block storage: exports and backups.

Each contract has a real implementation and an in-memory one for tests.

Errors come from core.errors. Refused and its subclasses are permanent. Unavailable means that a
retry may succeed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import msgspec


class Limits(msgspec.Struct, frozen=True):
    """Per-second I/O limits of a volume, where 0 means unlimited.

    Each limit allows a burst of one second's allowance.
    """

    read_iops: int = 0
    write_iops: int = 0
    total_iops: int = 0
    read_bytes: int = 0
    write_bytes: int = 0
    total_bytes: int = 0


class ExportInfo(msgspec.Struct, frozen=True):
    """The address of an export: TCP, and a Unix socket on the serving node."""

    export: str  # The NBD export name.
    host: str
    port: int
    tls: bool = False
    unix_socket: str = ""
    node: str = ""  # The node that runs the volume's writer.
    via: str = ""  # The node that has the socket, if different from `node`.


class ExportRow(msgspec.Struct, frozen=True):
    """An export as listed by `ringstack volume exports`."""

    name: str
    volume_id: str
    read_only: bool
    size: int
    clients: int
    unix_socket: str


class Exports(Protocol):
    """The NBD exports of one node.

    All attachments of a volume share a single writer, and every method is idempotent.

    Every method raises Unavailable with the code "NoNode" if the node does not respond.
    """

    async def open(
        self, volume_id: str, attachment_id: str, *, read_only: bool, limits: Limits, after: str
    ) -> ExportInfo:
        """Export a volume for one attachment.

        `after` is the writer that `describe` returned. If another writer has taken over since, the
        request does not displace it, however late the request arrives. The export replaces a
        relay of the same attachment, whose clients then reconnect.

        Raises:
            NotFound: The volume does not exist.
            Unavailable: The volume cannot be exported now.
        """
        ...

    async def relay(self, attachment_id: str, info: ExportInfo) -> ExportInfo:
        """Relay another node's export through a socket on this node.

        This serves guests that cannot reach other nodes. `close` ends the relay.
        """
        ...

    async def close(self, attachment_id: str) -> None:
        """Close an attachment's export and disconnect its clients. Flushed writes are kept."""
        ...

    async def close_unused(self, attachment_id: str) -> None:
        """Close an attachment's export if it is fenced, or its relay if that has no clients.

        Unlike `close`, this is harmless if it arrives after the attachment has moved back.
        """
        ...

    async def flush(self, volume_id: str) -> None:
        """Make all client writes to a volume durable. Do nothing if the volume is not exported."""
        ...

    async def snapshot_together(self, pairs: Sequence[tuple[str, str]]) -> None:
        """Snapshot several volumes at the same point in time.

        `pairs` holds (volume ID, snapshot ID) tuples. Client writes are paused, all earlier writes
        are made durable and recorded in the snapshots, and then writes resume.
        """
        ...

    async def hold(self, volume_ids: Sequence[str]) -> None:
        """Block new writes to these volumes until `release`, for a few seconds at most."""
        ...

    async def release(self, volume_ids: Sequence[str]) -> None:
        """Resume writes after `hold`.

        Raise Conflict("HoldOver") if the hold has already expired, because clients may have written
        since.
        """
        ...

    async def resize(self, volume_id: str, size: int) -> None:
        """Grow an exported volume to `size` bytes and notify its clients.

        Raise Conflict("Shrink") if `size` is smaller than the current size.
        """
        ...

    async def rows(self) -> Sequence[ExportRow]:
        """List the exports of this node."""
        ...


class Nodes(Protocol):
    """The nodes of the cluster, each of which exports volumes to its local guests."""

    def node_for_host(self, host: str) -> str:
        """Return the node that exports volumes to a host.

        This is the host itself if it is a cluster node, and otherwise the API's node.
        """
        ...

    def names(self) -> Sequence[str]:
        """Return the names of all nodes."""
        ...

    def exports(self, node: str) -> Exports:
        """Return the exports of a node, where "" means the API's node.

        Raise NotFound("NoNode") if the node is unknown.
        """
        ...


class Chunks(Protocol):
    """Storage for backup objects, which are a few MiB each and grouped in containers."""

    async def put(self, container: str, name: str, data: bytes) -> None:
        """Store an object, creating the container if necessary."""
        ...

    async def get(self, container: str, name: str) -> bytes:
        """Return the contents of an object, or raise NotFound."""
        ...

    async def names(self, container: str, prefix: str) -> list[str]:
        """Return the first object names that start with `prefix`, in sorted order.

        The result holds a few thousand names at most.
        """
        ...

    async def delete(self, container: str, name: str) -> None:
        """Delete an object if it exists."""
        ...
