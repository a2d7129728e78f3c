"""Pipelined RPC connections: a server that dispatches calls, and a client link.

The guarantees are:

- Both ends prove the installation's key before any frame is dispatched.
- Links between machines use TLS with certificates of cluster nodes (`core.rpc.mtls`).
- Frames arrive complete and in order.
- A lost connection immediately fails every call in flight.
- Large bodies are received into their own buffer, without joining chunks.

A link reconnects automatically. While the peer is unreachable, calls fail immediately instead of
queueing.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol, cast

from core.env import Buffer, Env
from core.errors import Bug, Corrupt
from core.observability.trace import TRACE, TimedReply
from core.rpc import frame as framing
from core.rpc.frame import Frame
from core.rpc.frame_protocol import BUFFER_BYTES, FrameProtocol
from core.rpc.mtls import Trust, peer_name

log = logging.getLogger("ringstack.link")

RECONNECT_S = (0.02, 0.05, 0.1, 0.25, 0.5)
CONNECT_TIMEOUT_S = 3.0
HANDSHAKE_TIMEOUT_S = 10.0  # A client that has not proved the key by then is disconnected.
# Maximum lifetime of a connection from a peer without a certificate (a joining node).
JOIN_TIMEOUT_S = 30.0
UNIX_PATH_BYTES_MAX = 100
TLS_S = 5.0  # Timeout for the TLS handshake and shutdown.


LOST = 255  # Reply status for a call that got no reply.

Reply = Callable[[Frame], None]


class ReplySink(Protocol):
    """The destination of replies to calls."""

    def reply(self, call: Frame, status: int, head: bytes = b"", body: Buffer = b"") -> None:
        """Send the reply to a call."""
        ...


class ServerConnection(FrameProtocol):
    """The server end of a connection to a `FrameServer`."""

    def __init__(self, server: FrameServer) -> None:
        super().__init__()
        self._server = server
        self._nonce = server.env.random_bytes(framing.NONCE_BYTES)
        self._raw_bytes = framing.PROOF_BYTES
        self._deadline: asyncio.TimerHandle | None = None
        self.peer: str | None = None  # The remote node's name, on links between machines.
        self.is_joining = False
        self.on_close: Callable[[ServerConnection], None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the challenge, after checking the client's certificate on TLS links."""
        super().connection_made(transport)
        self._server.connections[self] = None
        loop = asyncio.get_running_loop()
        self._deadline = loop.call_later(HANDSHAKE_TIMEOUT_S, self.abort)
        assert self.transport is not None
        tls = transport.get_extra_info("ssl_object")
        if tls is not None:
            self.peer = peer_name(tls)
            if self.peer is None and self._server.joining_handler is not None:
                self.is_joining = True
                self._cancel_deadline()
                self._deadline = loop.call_later(JOIN_TIMEOUT_S, self.abort)
                self._raw_bytes = 0
                self._frame_bytes_max = BUFFER_BYTES
                return
            if not self._server.admits(self.peer):
                log.warning("rejected node %s: it is not in the membership list", self.peer)
                self.abort()
                return
        self.transport.write(framing.hello(self._nonce))

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the connection."""
        super().connection_lost(exc)
        self._cancel_deadline()
        self._server.connections.pop(self, None)
        if self.on_close is not None:
            self.on_close(self)

    def _cancel_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def raw_received(self, data: bytes) -> None:
        """Verify the client's proof before anything else is read."""
        server_proof = framing.check_client_proof(self._server.key, self._nonce, data)
        if server_proof is None:
            log.warning("rejected a connection that does not have the installation's key")
            self.abort()
            return
        self._raw_bytes = 0
        self._cancel_deadline()
        assert self.transport is not None
        self.transport.write(server_proof)

    def frame_received(self, frame: Frame) -> None:
        """Dispatch a call to the server's handler."""
        if self.is_joining:
            assert self._server.joining_handler is not None
            self._server.joining_handler(self, frame)
            return
        self._server.handler(self, frame)

    def reply(self, call: Frame, status: int, head: bytes = b"", body: Buffer = b"") -> None:
        """Send the reply to a call."""
        self.send(
            Frame(
                call.call,
                call.operation,
                status,
                call.device,
                self._server.epoch,
                head,
                cast("bytes", body),
            )
        )


FrameHandler = Callable[[ServerConnection, Frame], None]


class FrameServer:
    """An RPC server that calls `handler` for each frame, in order.

    The handler must not block.

    `tls:` addresses require `trust`. The optional `joining_handler` receives the frames of peers
    without a certificate, such as joining nodes. Those frames are small, few and untrusted.
    """

    def __init__(
        self,
        env: Env,
        key: bytes,
        handler: FrameHandler,
        *,
        trust: Trust | None = None,
        joining_handler: FrameHandler | None = None,
    ) -> None:
        self.env = env
        self.key = key
        self.handler = handler
        self.joining_handler = joining_handler
        self.epoch = 0
        # A dict keeps the order deterministic for the simulator.
        self.connections: dict[ServerConnection, None] = {}
        self._trust = trust
        self._servers: list[asyncio.Server] = []

    async def listen(self, address: str) -> None:
        """Listen at `unix:PATH`, `tcp:HOST:PORT` or `tls:HOST:PORT`. Call this once per address."""
        loop = asyncio.get_running_loop()
        kind, _, rest = address.partition(":")
        if kind == "unix":
            remove_socket(Path(rest))
            with short_path(rest) as path:
                server = await loop.create_unix_server(
                    lambda: ServerConnection(self), path, backlog=256
                )
        elif kind == "tls":
            host, port = split_host(rest)
            server = await loop.create_server(
                lambda: ServerConnection(self),
                host,
                port,
                backlog=256,
                ssl=require_trust(self._trust).server_context(
                    allow_joining=self.joining_handler is not None
                ),
                ssl_handshake_timeout=TLS_S,
                ssl_shutdown_timeout=TLS_S,
            )
        else:
            host, port = split_host(rest)
            server = await loop.create_server(
                lambda: ServerConnection(self), host, port, backlog=256
            )
        self._servers.append(server)

    async def accept_from(self, listener: socket.socket) -> None:
        """Serve the connections of an inherited listening socket."""
        loop = asyncio.get_running_loop()
        self._servers.append(
            await loop.create_server(lambda: ServerConnection(self), sock=listener)
        )

    def admits(self, peer: str | None) -> bool:
        """Return True if the named node is allowed to connect."""
        return require_trust(self._trust).admits(peer)

    def drop_removed(self) -> None:
        """Disconnect nodes that are no longer in the membership list."""
        for connection in list(self.connections):
            if connection.peer is not None and not self.admits(connection.peer):
                log.warning("disconnected node %s: it was removed", connection.peer)
                connection.abort()

    def flush(self) -> None:
        """Send all queued replies now instead of at the end of this loop iteration."""
        for connection in [candidate for candidate in self.connections if candidate.flushing]:
            connection.flush()

    def close(self) -> None:
        """Stop listening and abort all connections."""
        for server in self._servers:
            server.close()
        for connection in list(self.connections):
            connection.abort()


def require_trust(trust: Trust | None) -> Trust:
    """Return `trust`, or raise Bug if it is None, since `tls:` addresses require it."""
    if trust is None:
        raise Bug("NoTrust", "a link between nodes needs this node's certificate")
    return trust


def split_host(rest: str) -> tuple[str, int]:
    """Split HOST:PORT, where HOST may be an IPv6 address in brackets."""
    host, _, port = rest.rpartition(":")
    return host.strip("[]"), int(port)


def remove_socket(path: Path) -> None:
    """Remove a stale socket file left by an earlier process."""
    path.unlink(missing_ok=True)


@contextlib.contextmanager
def short_path(path: str) -> Iterator[str]:
    """Yield a Unix socket path that fits sun_path (108 bytes), via /proc if needed."""
    if len(os.fsencode(path)) <= UNIX_PATH_BYTES_MAX:
        yield path
        return
    directory, name = os.path.split(path)
    fd = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{fd}/{name}"
    finally:
        os.close(fd)


class LinkConnection(FrameProtocol):
    """The client end of one connection."""

    def __init__(self, link: Link) -> None:
        super().__init__()
        self._link = link
        self._raw_bytes = framing.HELLO_BYTES
        self._server_nonce = b""
        self._client_nonce = link.env.random_bytes(framing.NONCE_BYTES)
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """On TLS links, check that the server is the expected cluster node."""
        super().connection_made(transport)
        tls = transport.get_extra_info("ssl_object")
        if tls is None:
            return
        name, expected_name = peer_name(tls), self._link.node
        if not require_trust(self._link.trust).admits(name):
            log.warning("%s is not in the membership list", name)
            self.abort()
        elif expected_name not in {"", name}:
            log.warning("found node %s at the address of node %s", name, expected_name)
            self.abort()

    def raw_received(self, data: bytes) -> None:
        """Respond to the challenge, then verify the server's proof."""
        assert self.transport is not None
        if not self._server_nonce:
            self._server_nonce = framing.read_hello(data)
            proof = framing.client_proof(self._link.key, self._server_nonce, self._client_nonce)
            self._raw_bytes = framing.MAC_BYTES
            self.transport.write(proof)
            return
        if not framing.check_server_proof(
            self._link.key, self._server_nonce, self._client_nonce, data
        ):
            raise Corrupt("BadProof", "the server does not have the installation's key")
        self._raw_bytes = 0
        if not self.ready.done():
            self.ready.set_result(None)

    def frame_received(self, frame: Frame) -> None:
        """Complete the call that a reply belongs to."""
        self._link.complete(frame)

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail the handshake or every call in flight."""
        super().connection_lost(exc)
        if not self.ready.done():
            self.ready.set_exception(ConnectionResetError("rejected during the handshake"))
            self.ready.exception()
        self._link.lost(self)


class Link:
    """A client connection to one address that reconnects automatically.

    `call` sends immediately if connected, and otherwise replies with LOST. Each `reply` callback
    runs exactly once, in the event loop. `up` is True if a call would be sent now.

    Set `node` to require a specific cluster node, because an address may have been reassigned.
    """

    def __init__(
        self, env: Env, address: str, key: bytes, *, trust: Trust | None = None, node: str = ""
    ) -> None:
        self.env = env
        self.address = address
        self.key = key
        self.trust = trust
        self.node = node
        self.epoch = 0
        self.background = False  # No client is waiting for the calls on this link.
        self.slow_until_s: dict[int, float] = {}  # Devices that replied slowly.
        self.silent_until_s: dict[int, float] = {}  # Devices that did not reply at all.
        self.peer_epoch = 0  # Ring epoch of the peer's latest reply.
        self.down_since_s: float | None = (
            None  # Loop time of the last disconnect, or of the first connection attempt.
        )
        self.on_other_epoch: Callable[[Link, int], None] | None = None
        # Returns the address for the next connection, if the server can move.
        self.locate: Callable[[], str] | None = None
        self._connection: LinkConnection | None = None
        self._pending: dict[int, Reply] = {}
        self._next_call = 0
        self._task: asyncio.Task[None] | None = None
        self._closed = False
        self._changed: asyncio.Future[None] | None = None

    @property
    def is_local(self) -> bool:
        """True if the peer is on this machine."""
        return self.address.startswith("unix:")

    @property
    def up(self) -> bool:
        """True if the link is connected and authenticated."""
        return self._connection is not None

    def start(self) -> None:
        """Start connecting in the background."""
        if self._task is None and not self._closed and self._connection is None:
            loop = asyncio.get_running_loop()
            if self.down_since_s is None:
                self.down_since_s = loop.time()
            self._task = loop.create_task(self._connect_forever())

    async def wait_up(self, timeout_s: float) -> bool:
        """Wait for a connection; return False on timeout."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        self.start()
        while not self.up and loop.time() < deadline:
            if self._changed is None or self._changed.done():
                self._changed = loop.create_future()  # Shared by all waiters.
            await asyncio.wait([self._changed], timeout=deadline - loop.time())
        return self.up

    async def _connect_forever(self) -> None:
        attempt = 0
        try:
            while not self._closed:
                with contextlib.suppress(OSError, TimeoutError, Corrupt):
                    async with asyncio.timeout(CONNECT_TIMEOUT_S):
                        connection = await self._open()
                    if connection.transport is not None:
                        self._connection = connection
                        self.down_since_s = None
                        _wake(self._changed)
                        return
                delay = RECONNECT_S[min(attempt, len(RECONNECT_S) - 1)]
                attempt += 1
                await asyncio.sleep(delay * (0.75 + 0.5 * self.env.random()))
        finally:
            self._task = None

    async def _open(self) -> LinkConnection:
        """Connect and authenticate, aborting the connection if the handshake fails."""
        connection = await self._connect()
        try:
            await connection.ready
        except BaseException:
            connection.abort()
            raise
        return connection

    async def _connect(self) -> LinkConnection:
        loop = asyncio.get_running_loop()
        if self.locate is not None:
            self.address = self.locate()
        kind, _, rest = self.address.partition(":")
        if kind == "unix":
            with short_path(rest) as path:
                _, protocol = await loop.create_unix_connection(lambda: LinkConnection(self), path)
        elif kind == "tls":
            host, port = split_host(rest)
            _, protocol = await loop.create_connection(
                lambda: LinkConnection(self),
                host,
                port,
                ssl=require_trust(self.trust).client_context(),
                ssl_handshake_timeout=TLS_S,
                ssl_shutdown_timeout=TLS_S,
            )
        else:
            host, port = split_host(rest)
            _, protocol = await loop.create_connection(lambda: LinkConnection(self), host, port)
        return protocol

    def notify(self, operation: int, device: int, head: bytes, body: Buffer) -> None:
        """Queue a small, non-urgent call whose reply is ignored; drop it if the link is down."""
        if self._connection is not None and not self._connection.clogged:
            self._next_call = (self._next_call + 1) & 0xFFFFFFFF
            background = int(self.background)
            call = (self._next_call, operation, background, device, self.epoch, head)
            self._connection.send_later(Frame(*call, cast("bytes", body)))

    def call(
        self,
        operation: int,
        device: int,
        head: bytes,
        body: Buffer,
        reply: Reply,
        *,
        immediate: bool = False,
    ) -> int:
        """Send a call and return its number, for use with `abandon`.

        If the link is down, `reply` immediately receives a LOST frame.
        """
        self._next_call = (self._next_call + 1) & 0xFFFFFFFF
        number = self._next_call
        if self._connection is None or self._connection.clogged:
            self.start()
            reply(Frame(number, operation, LOST, device, 0, b"", b""))
            return number
        trace = TRACE.get()
        if trace is not None:
            reply = trace.timed(reply, operation, self.address, device)
        self._pending[number] = reply
        frame = Frame(
            number,
            operation,
            int(self.background),
            device,
            self.epoch,
            head,
            cast("bytes", body),
        )
        self._connection.send(frame, immediate=immediate)
        return number

    async def request(self, operation: int, device: int, head: bytes, body: Buffer = b"") -> Frame:
        """Send a call and wait for its reply, without a timeout."""
        future: asyncio.Future[Frame] = asyncio.get_running_loop().create_future()

        def done(frame: Frame) -> None:
            if not future.done():
                future.set_result(frame)

        number = self.call(operation, device, head, body, done)
        try:
            return await future
        finally:
            self._pending.pop(number, None)

    def abandon(self, number: int) -> None:
        """Abandon a call, so that a late reply is ignored."""
        reply = self._pending.pop(number, None)
        if isinstance(reply, TimedReply):
            reply.abandon()

    @property
    def congested(self) -> bool:
        """True if the send buffer is above its limit, so a large send would have to wait."""
        return self._connection is not None and self._connection.congested

    async def writable(self) -> None:
        """Wait until large sends can continue."""
        if self._connection is not None:
            await self._connection.writable()

    def complete(self, frame: Frame) -> None:
        """Deliver a reply to its callback."""
        self.peer_epoch = frame.epoch
        if self.silent_until_s:
            # Even a late reply shows that the device is alive.
            self.silent_until_s.pop(frame.device, None)
        if frame.epoch != self.epoch and self.on_other_epoch is not None:
            self.on_other_epoch(self, frame.epoch)
        reply = self._pending.pop(frame.call, None)
        if reply is not None:
            reply(frame)

    def lost(self, connection: LinkConnection) -> None:
        """Fail the calls in flight and start reconnecting."""
        if self._connection is not connection:
            return
        self._connection = None
        self.down_since_s = asyncio.get_running_loop().time()
        self.silent_until_s.clear()
        pending, self._pending = self._pending, {}
        for number, reply in pending.items():
            reply(Frame(number, 0, LOST, 0, 0, b"", b""))
        self.start()

    def close(self) -> None:
        """Close the link permanently."""
        self._closed = True
        if self._task is not None:
            self._task.cancel()
        if self._connection is not None:
            self._connection.abort()


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
