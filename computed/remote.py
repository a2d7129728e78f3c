"""What servers need of what is really remote: the agents of hosts.

There is one over links and one in memory for tests. Errors are those of core.errors: Refused and its kinds when
asking again changes nothing, Unavailable when it may.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol


class ConsoleLine(Protocol):
    """The screen or the serial line of a machine, as bytes."""

    async def read(self) -> bytes:
        """What the machine says, perhaps nothing for now. Raises NotFound at its end, Unavailable."""
        ...

    async def write(self, data: bytes) -> None:
        """Tell the machine. Raises NotFound, Unavailable."""
        ...


class Daemons(Protocol):
    """The agents of hosts, by the hosts' names."""

    async def log(self, host: str, server_id: str) -> bytes:
        """The last of a server's serial console. Raises NotFound, Unavailable."""
        ...

    def console(
        self, host: str, server_id: str, kind: str
    ) -> AbstractAsyncContextManager[ConsoleLine]:
        """A machine's console (SCREEN or SERIAL), while the block runs. Raises NotFound, Unavailable."""
        ...

    async def diagnostics(self, host: str, server_id: str) -> dict[str, Any]:
        """Counters of a machine."""
        ...

    async def set_password(self, host: str, server_id: str, user: str, password: str) -> None:
        """Have the guest's agent set a password. Raises Unavailable when none answers."""
        ...

    async def freeze(self, host: str, server_id: str, lease_id: str) -> None:
        """Freeze the guest's file systems until `thaw`, or until the host's lease expires.

        Raises NotFound or Unavailable. After an error, the host agent thaws the guest.
        """
        ...

    async def thaw(self, host: str, server_id: str, lease_id: str) -> bool:
        """Thaw the guest, and return True if it stayed frozen since `freeze` with this lease.

        Raises NotFound or Unavailable.
        """
        ...
