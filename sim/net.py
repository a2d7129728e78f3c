"""Simulated network: byte streams with delays, stalls, resets and partitions.

Streams behave like TCP: a connection's bytes arrive in order, in random fragments, until it is
reset. Packet loss appears as a retransmission stall or a reset. Messages on different connections
can be reordered freely. A partition blocks one or both directions until it is healed.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable
from typing import Any

from sim.faults import Faults
from sim.loop import SimLoop


class Net:
    """All links between all nodes."""

    def __init__(self, loop: SimLoop, rng: random.Random, faults: Faults) -> None:
        self.loop = loop
        self.rng = rng
        self.faults = faults
        self._listeners: dict[tuple[str, int], tuple[str, Callable[[], Any]]] = {}
        self._blocked: dict[tuple[str, str], None] = {}
        self._transports: dict[SimTransport, None] = {}
        self.delivered = 0
        loop.net = self

    # -- Listening and connecting -----------------------------------------------------------------

    def listen(self, node: str, factory: Callable[[], Any], host: str, port: int) -> Listener:
        """Register a node's listening server."""
        self._listeners[host, port] = (node, factory)
        return Listener(self, (host, port))

    def unlisten(self, address: tuple[str, int]) -> None:
        """Stop accepting connections at an address."""
        self._listeners.pop(address, None)

    async def connect(
        self, node: str, factory: Callable[[], Any], host: str, port: int
    ) -> tuple[SimTransport, Any]:
        """Open a connection after one round trip.

        Raises ConnectionRefusedError if no server is listening.
        """
        await asyncio.sleep(self.latency() + self.latency())
        listener = self._listeners.get((host, port))
        while listener is not None and (
            self.blocked(node, listener[0]) or self.blocked(listener[0], node)
        ):
            await asyncio.sleep(0.2)
            listener = self._listeners.get((host, port))
        if listener is None:
            raise ConnectionRefusedError(f"no listener at {host}:{port}")
        server_node, server_factory = listener
        client_end, server_end = self.stream(node, server_node), self.stream(server_node, node)
        client_end.peer, server_end.peer = server_end, client_end
        self._transports[client_end] = None
        self._transports[server_end] = None
        client_end.protocol = factory()
        server_end.protocol = self.loop.run_as(server_node, server_factory)
        client_end.protocol.connection_made(client_end)
        self.loop.run_as(server_node, lambda: server_end.protocol.connection_made(server_end))
        return client_end, client_end.protocol

    def stream(self, node: str, peer_node: str) -> SimTransport:
        """Create one end of a new connection."""
        return SimTransport(self, node, peer_node)

    # -- Faults -----------------------------------------------------------------------------------

    def latency(self) -> float:
        """Return a random one-way delay in seconds."""
        faults, rng = self.faults, self.rng
        delay = faults.latency_s * (0.5 + rng.random())
        if rng.random() < faults.spike_rate:
            delay += faults.spike_s * rng.random()
        return delay

    def block(self, source: str, target: str) -> None:
        """Block traffic from one node to another."""
        self._blocked[source, target] = None

    def blocked(self, source: str, target: str) -> bool:
        """Return True if traffic from `source` to `target` is blocked."""
        return (source, target) in self._blocked

    def heal(self) -> None:
        """Remove all partitions and resume stalled connections."""
        self._blocked.clear()
        for transport in list(self._transports):
            transport.pump()

    def cut_node(self, node: str) -> None:
        """Remove a dead node's listeners and break all of its connections."""
        for address in [a for a, (owner, _) in self._listeners.items() if owner == node]:
            del self._listeners[address]
        for transport in [t for t in self._transports if t.node == node]:
            transport.drop()

    def untrack(self, transport: SimTransport) -> None:
        """Stop tracking a closed connection."""
        self._transports.pop(transport, None)


class Listener:
    """Simulated server object returned by `create_server`."""

    def __init__(self, net: Net, address: tuple[str, int]) -> None:
        self._net = net
        self._address = address
        self.sockets: list[Any] = [self]

    def getsockname(self) -> tuple[str, int]:
        """Return the listening address. The listener acts as its own socket."""
        return self._address

    def close(self) -> None:
        """Stop accepting connections."""
        self._net.unlisten(self._address)


class SimTransport(asyncio.Transport):
    """One end of a connection."""

    def __init__(self, net: Net, node: str, peer_node: str) -> None:
        super().__init__()
        self._net = net
        self.node = node
        self._peer_node = peer_node
        self.peer: SimTransport | None = None
        self.protocol: Any = None
        self._queue: deque[bytes] = deque()
        self._queued = 0
        self._scheduled = False
        self._closed = False
        self._high_water = 64 * 1024
        self._paused = False

    # -- asyncio.Transport -----------------------------------------------------------------------

    def write(self, data: Any) -> None:
        """Queue bytes for the peer."""
        if self._closed:
            return
        self._queue.append(bytes(data))
        self._queued += len(data)
        if self._queued > self._high_water and not self._paused:
            self._paused = True
            self.protocol.pause_writing()
        self.pump()

    def get_write_buffer_size(self) -> int:
        """Return the number of undelivered bytes."""
        return self._queued

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the buffer size above which the protocol is paused."""
        del low
        self._high_water = high if high is not None else self._high_water

    def is_closing(self) -> bool:
        return self._closed

    def close(self) -> None:
        """Close both ends. As with `abort`, undelivered data is lost."""
        self.abort()

    def abort(self) -> None:
        """Reset the connection. The peer sees the reset after a delay."""
        if self._closed:
            return
        peer = self.peer
        self._end()
        if peer is not None:
            self._net.loop.call_later(self._net.latency(), peer._end)

    def drop(self) -> None:
        """Drop the connection of a dead node without notifying its own protocol."""
        if self._closed:
            return
        self._closed = True
        self._net.untrack(self)
        if self.peer is not None:
            self._net.loop.call_later(self._net.latency(), self.peer._end)

    # -- Delivery ---------------------------------------------------------------------------------

    def _end(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._net.untrack(self)
        self._net.loop.run_as(self.node, lambda: self.protocol.connection_lost(None))

    def pump(self) -> None:
        """Schedule the next delivery, unless one is pending or the link is blocked."""
        if self._scheduled or not self._queue or self._closed:
            return
        net = self._net
        if net.blocked(self.node, self._peer_node):
            return
        if net.rng.random() < net.faults.reset_rate:
            self.abort()
            return
        delay = net.latency()
        if net.rng.random() < net.faults.loss_rate:
            delay += net.faults.retransmit_s
        self._scheduled = True
        net.loop.call_later(delay, self._deliver)

    def _deliver(self) -> None:
        self._scheduled = False
        peer = self.peer
        if self._closed or peer is None or peer._closed:
            return
        if self._net.blocked(self.node, self._peer_node):
            return
        # Deliver all queued data together, as TCP would coalesce it.
        data = b"".join(self._queue)
        self._queue.clear()
        self._queued = 0
        if self._paused:
            self._paused = False
            self.protocol.resume_writing()
        self._net.delivered += 1
        self._net.loop.run_as(peer.node, lambda: peer.receive(data))

    def receive(self, data: bytes) -> None:
        """Pass bytes to the protocol in random fragments."""
        position = 0
        rng = self._net.rng
        while position < len(data) and not self._closed:
            size = len(data) - position
            if rng.random() < self._net.faults.fragment_rate:
                size = rng.randint(1, size)
            piece = data[position : position + size]
            if isinstance(self.protocol, asyncio.BufferedProtocol):
                buffer: Any = self.protocol.get_buffer(len(piece))
                size = min(len(piece), len(buffer))
                buffer[:size] = piece[:size]
                self.protocol.buffer_updated(size)
            else:
                self.protocol.data_received(piece)
            position += size
