"""Contracts for calls from the compute service to host agents and node daemons.

One implementation uses service links, and an in-memory one is for tests. Errors come from
`core.errors`: Refused and its subclasses are permanent, and Unavailable may succeed on retry.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol


class ConsoleConnection(Protocol):
    """A byte stream to a guest's VNC or serial console."""

    async def read(self) -> bytes:
        """Read console output, which may be empty if none is available yet.

        Raises:
            NotFound: The console has closed.
            Unavailable: The agent is unreachable.
        """
        ...

    async def write(self, data: bytes) -> None:
        """Send input to the console.

        Raises:
            NotFound: The console has closed.
            Unavailable: The agent is unreachable.
        """
        ...


class HostAgents(Protocol):
    """Operations on host agents, addressed by host name."""

    async def log(self, host: str, server_id: str) -> bytes:
        """Return the tail of a server's serial console output.

        Raises:
            NotFound: The host has no such guest.
            Unavailable: The agent is unreachable.
        """
        ...

    def console(
        self, host: str, server_id: str, kind: str
    ) -> AbstractAsyncContextManager[ConsoleConnection]:
        """Open a guest's SCREEN or SERIAL console for the duration of the context.

        Raises:
            NotFound: The guest has no such console.
            Unavailable: The agent is unreachable.
        """
        ...

    async def diagnostics(self, host: str, server_id: str) -> dict[str, Any]:
        """Return a guest's diagnostic counters."""
        ...

    async def set_password(self, host: str, server_id: str, user: str, password: str) -> None:
        """Set a user's password through the guest agent.

        Raises:
            Unavailable: No guest agent responds.
        """
        ...

    async def freeze(self, host: str, server_id: str, lease_id: str) -> None:
        """Freeze the guest's file systems until `thaw` or until the host's lease expires.

        After an error, the host agent thaws the guest.

        Raises:
            NotFound: The host has no such guest.
            Unavailable: The freeze failed or timed out.
        """
        ...

    async def thaw(self, host: str, server_id: str, lease_id: str) -> bool:
        """Thaw the guest; return True if it stayed frozen since `freeze` with this lease.

        Raises:
            NotFound: The host has no such guest.
            Unavailable: The thaw failed or timed out.
        """
        ...


class ClusterNodes(Protocol):
    """The nodes of the cluster, as witnesses of a host's death."""

    def names(self) -> Sequence[str]:
        """Return the names of all nodes."""
        ...

    async def probe(self, suspect: str) -> Mapping[str, bool]:
        """Return, for each node that responds, whether that node reaches the node `suspect`."""
        ...
