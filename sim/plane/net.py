"""Simulated network between processes.

Incoming data waits while the receiver is frozen, and closing a connection first delivers the
written data.
"""

from __future__ import annotations

from sim.net import Net, SimTransport

# Pseudo-process whose callbacks run even if a real process is killed or frozen.
KERNEL = "kernel"


class ProcessNet(Net):
    """Links between processes."""

    def stream(self, node: str, peer_node: str) -> SimTransport:
        """Create one end of a new connection."""
        return Stream(self, node, peer_node)

    def cut_node(self, node: str) -> None:
        """Remove a dead process's listeners and break all of its connections."""
        self.loop.run_as(KERNEL, lambda: super(ProcessNet, self).cut_node(node))


class Stream(SimTransport):
    """One end of a connection, with kernel-like buffering and close behaviour."""

    _closing = False

    def close(self) -> None:
        """Close the connection after the written data has been delivered."""
        if self._queue and not self._closed:
            self._closing = True
        else:
            self.abort()

    def is_closing(self) -> bool:
        return self._closed or self._closing

    def can_write_eof(self) -> bool:
        """Return False, because half-closed connections are not supported."""
        return False

    def abort(self) -> None:
        self._net.loop.run_as(KERNEL, super().abort)

    def pump(self) -> None:
        """Schedule the next delivery as the simulated kernel, so that it outlives the sender."""
        self._net.loop.run_as(KERNEL, super().pump)

    def _end(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._net.untrack(self)
        loop, lost = self._net.loop, self.protocol.connection_lost
        loop.run_as(self.node, lambda: loop.call_soon(lost, None))

    def _deliver(self) -> None:
        loop = self._net.loop
        loop.run_as(self._peer_node, lambda: loop.call_soon(self._arrive))

    def _arrive(self) -> None:
        super()._deliver()
        if self._closing and not self._queue:
            self.abort()
