"""What the Block Storage API needs of what is remote: exports of volumes on hosts, and a place for backups.

Each has a real maker and one in memory for tests. Errors are those of core.errors: Refused and its kinds when asking
again changes nothing, Unavailable when it may.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import msgspec


class Limits(msgspec.Struct, frozen=True):
    """What a volume may do in a second; 0 is no limit. Bursts are allowed for a second's worth each."""

    read_iops: int = 0
    write_iops: int = 0
    total_iops: int = 0
    read_bytes: int = 0
    write_bytes: int = 0
    total_bytes: int = 0


class ExportInfo(msgspec.Struct, frozen=True):
    """Where a client finds an export: over TCP, and on the node that serves it through a unix socket as well."""

    export: str  # the NBD export name
    host: str
    port: int
    tls: bool = False
    unix_socket: str = ""
    node: str = ""  # that has the volume's writer
    via: str = ""  # that has the socket, when it is another


class ExportRow(msgspec.Struct, frozen=True):
    """An export as `ringstack volume exports` shows it."""

    name: str
    volume_id: str
    read_only: bool
    size: int
    clients: int
    unix_socket: str


class Exports(Protocol):
    """Volumes as NBD exports of one node. All attachments of one volume share its one writer. Every verb may be repeated.

    Each raises Unavailable, with the code "NoNode" when the whole node does not answer.
    """

    async def open(
        self, volume_id: str, attachment_id: str, *, read_only: bool, limits: Limits, after: str
    ) -> ExportInfo:
        """Serve a volume to one attachment. Raises NotFound, Unavailable.

        `after`: the writer whom `describe` has named. Heard after another one has come, however late, it takes nothing from him.
        """
        ...

    async def relay(self, attachment_id: str, info: ExportInfo) -> ExportInfo:
        """Have an export of another node at a socket of this one, for guests that reach no other. `close` ends it."""
        ...

    async def close(self, attachment_id: str) -> None:
        """End an attachment: its clients are disconnected, what they flushed stays."""
        ...

    async def flush(self, volume_id: str) -> None:
        """Make durable what the clients of a volume have written; nothing when it is not exported."""
        ...

    async def snapshot_together(self, pairs: Sequence[tuple[str, str]]) -> None:
        """One cut through several volumes, each (volume id, snapshot id).

        Writes of their clients are held, everything before is durable and remembered, then they go on.
        """
        ...

    async def hold(self, volume_ids: Sequence[str]) -> None:
        """Let no write to these volumes begin until `release`, for some seconds at most."""
        ...

    async def release(self, volume_ids: Sequence[str]) -> None:
        """End a hold. Raises Conflict("HoldOver") when it had ended by itself: others have written since."""
        ...

    async def resize(self, volume_id: str, size: int) -> None:
        """Grow an exported volume to `size` bytes, and tell its clients. Raises Conflict("Shrink")."""
        ...

    async def rows(self) -> Sequence[ExportRow]:
        """What the node serves."""
        ...


class Nodes(Protocol):
    """The machines of the cluster, each of which serves volumes to its own guests."""

    def near(self, host: str) -> str:
        """The node that serves volumes to a host: itself, if it is one of ours, otherwise the API's own."""
        ...

    def names(self) -> Sequence[str]:
        """All of them."""
        ...

    def exports(self, node: str) -> Exports:
        """What a node serves; "" is the API's own. Raises NotFound("NoNode")."""
        ...


class Chunks(Protocol):
    """Objects of backups: names below a container, contents of some MiB."""

    async def put(self, container: str, name: str, data: bytes) -> None:
        """Store an object, making the container if need be."""
        ...

    async def get(self, container: str, name: str) -> bytes:
        """Contents of an object. Raises NotFound."""
        ...

    async def names(self, container: str, prefix: str) -> list[str]:
        """Names of objects that begin so, some thousands at most: the first ones, in order."""
        ...

    async def delete(self, container: str, name: str) -> None:
        """Remove an object; one that is not there is no error."""
        ...
