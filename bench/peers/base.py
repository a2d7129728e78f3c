"""Base class for local peer servers, managed as a context."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
from abc import ABC, abstractmethod
from types import TracebackType
from typing import Self


class Peer(ABC):
    """Another product's servers, running for the duration of a `with` block.

    A failed start is cleaned up.
    """

    @abstractmethod
    def start(self) -> None:
        """Start all servers and wait until they are ready."""

    @abstractmethod
    def stop(self) -> None:
        """Stop all processes and remove the data directory."""

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.stop()


def signal_group(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    """Send a signal to a session leader and its workers."""
    try:
        os.killpg(process.pid, number)
    except ProcessLookupError:
        return


def free_ports(count: int) -> list[int]:
    """Return `count` TCP ports that are currently free."""
    probes = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [int(probe.getsockname()[1]) for probe in probes]
    for probe in probes:
        probe.close()
    return ports
