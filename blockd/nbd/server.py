"""NBD server that accepts clients and runs the handshake.

Each export has its own Unix socket (see `sockets`), which grants access to that export only.

Network connections require TLS. The certificate of a cluster node grants access to every export,
and an export's pre-shared key grants access to that export.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import ssl
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple, cast

from blockd.nbd import sockets
from blockd.nbd.export import Export
from blockd.nbd.fence_marks import FenceMarks
from blockd.nbd.negotiation import ExportOffer, NegotiatedOptions, Negotiation
from blockd.nbd.psk import Psk, psk_context
from blockd.nbd.transmission import Transmission
from blockd.nbd.wire import Transmission as Flags
from core.errors import Corrupt
from core.http.admission import Admission, origin_of
from core.rpc.mtls import Trust, peer_name

log = logging.getLogger("ringstack.nbd")

HANDSHAKE_TIMEOUT_S = 15.0
CONNECTIONS_MAX = 64  # Per export.
HANDSHAKES_MAX = 256  # Connections in the handshake, across all exports.
FLAGS = (
    Flags.HAS_FLAGS
    | Flags.SEND_FLUSH
    | Flags.SEND_FUA
    | Flags.SEND_TRIM
    | Flags.SEND_WRITE_ZEROES
    | Flags.SEND_DF
    | Flags.SEND_CACHE
    | Flags.SEND_FAST_ZERO
    | Flags.CAN_MULTI_CONN  # All connections share one disk, so a flush covers every write.
)


class Tls(NamedTuple):
    """TLS settings for network clients: a context factory and a peer name check."""

    context: Callable[[Psk], ssl.SSLContext]
    admits: Callable[[str | None], bool] = lambda _: False


def tls_settings(trust: Trust | None) -> Tls:
    """Return TLS settings that accept export keys and, with `trust`, node certificates.

    `trust` is given on a multi-node cluster. A client with neither credential is rejected after the
    TLS handshake, where both are checked.
    """
    if trust is None:
        return Tls(psk_context)
    return Tls(lambda psk: psk_context(psk, trust.server_context(allow_joining=True)), trust.admits)


def offer_of(export: Export, name: str | None = None) -> ExportOffer:
    """Return the handshake offer for an export, optionally under another name."""
    flags = FLAGS | Flags.READ_ONLY if export.disk.read_only else FLAGS
    return ExportOffer(
        export.name if name is None else name,
        export.disk.size,
        flags,
        export.description,
        tuple(sorted(export.snapshots)),
    )


class NbdServer:
    """The NBD listeners and connections of one process."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.fence_marks = FenceMarks(directory)
        self._exports: dict[str, Export] = {}
        self._listeners: dict[str, asyncio.Server] = {}
        self._tcp_servers: list[asyncio.Server] = []
        self._sessions: dict[str, set[Transmission]] = {}
        self._all_disconnected: dict[str, asyncio.Event] = {}
        self.handshakes: Admission[Handshake] = Admission(HANDSHAKES_MAX)

    def export(self, name: str) -> Export | None:
        """Return the export with this name, or None."""
        return self._exports.get(name)

    @property
    def names(self) -> Sequence[str]:
        """The sorted names of all exports."""
        return sorted(self._exports)

    def socket(self, name: str) -> Path:
        """Return the path of an export's Unix socket.

        The file name is a short hash, because a socket address is limited to 107 bytes.
        """
        digest = hashlib.blake2b(name.encode(), digest_size=6).hexdigest()
        return self._directory / f"{digest}.sock"

    async def add(self, export: Export) -> Path:
        """Start serving an export and return the path of its socket."""
        self.fence_marks.remove(export.name)
        self._exports[export.name] = export
        self._sessions.setdefault(export.name, set())
        path = self.socket(export.name)
        loop = asyncio.get_running_loop()
        with sockets.binding(path) as short:
            self._listeners[export.name] = await loop.create_unix_server(
                lambda: Handshake(self, only=export.name), short
            )
        return path

    def delete_sockets_except(self, names: Iterable[str]) -> None:
        """Delete the sockets of all other exports, and the permissions of their guests."""
        sockets.delete_unused(self._directory, map(self.socket, names))

    async def remove(self, name: str) -> None:
        """Stop serving an export, disconnect its clients and wait for their requests."""
        export = self._exports.pop(name, None)
        listener = self._listeners.pop(name, None)
        if listener is not None:
            listener.close()
            sockets.unbind(self.socket(name))
        sessions = self._sessions.get(name, set())
        if sessions:
            disconnected = self._all_disconnected[name] = asyncio.Event()
            for session in list(sessions):
                session.abort()
            if export is not None:
                export.end()
            await disconnected.wait()
            del self._all_disconnected[name]
        self._sessions.pop(name, None)

    async def listen(self, host: str, port: int, tls: Tls) -> int:
        """Listen for TLS clients and return the bound port."""
        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: Handshake(self, tls=tls), host, port)
        self._tcp_servers.append(server)
        return int(server.sockets[0].getsockname()[1])

    async def close(self) -> None:
        """Stop listening and disconnect all clients."""
        for server in self._tcp_servers:
            server.close()
        for handshake in list(self.handshakes):
            handshake.abort()
        for name in self.names:
            await self.remove(name)

    def create_session(
        self, handshake: Handshake, negotiated: NegotiatedOptions
    ) -> Transmission | None:
        """Create a session for a client that has negotiated an export.

        Return None if the export is gone or has too many connections.
        """
        export = self._exports.get(negotiated.name)
        sessions = self._sessions.get(negotiated.name)
        if export is None or sessions is None or len(sessions) >= CONNECTIONS_MAX:
            return None
        self.handshakes.discard(handshake)
        session = Transmission(
            export,
            negotiated,
            lambda: self._on_session_closed(negotiated.name, session),
            force_fua=not handshake.local,
        )
        sessions.add(session)
        return session

    def _on_session_closed(self, name: str, session: Transmission) -> None:
        sessions = self._sessions.get(name, set())
        sessions.discard(session)
        if not sessions and name in self._all_disconnected:
            self._all_disconnected[name].set()

    def client_count(self, name: str) -> int:
        """Return the number of connections to an export."""
        return len(self._sessions.get(name, ()))

    def key_of(self, name: str) -> bytes:
        """Return the pre-shared key of an export, or empty bytes if it has none."""
        export = self._exports.get(name)
        return b"" if export is None else export.secret


class Handshake(asyncio.Protocol):
    """The asyncio protocol that runs the NBD handshake of one client connection.

    For a Unix socket, `only` names the one export that the client may open, and TLS is not needed.
    """

    def __init__(
        self, server: NbdServer, *, only: str | None = None, tls: Tls | None = None
    ) -> None:
        self._server = server
        self._socket_export = only
        self._tls = tls
        self._psk = Psk(server.key_of)
        self._negotiation = Negotiation(self._find, self._list_exports, tls=tls is not None)
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._upgrade: asyncio.Task[None] | None = None
        self._deadline = 0.0
        self.origin = ""

    @property
    def local(self) -> bool:
        """True if the client connected through a Unix socket, and so runs on this machine.

        A crash of this machine also stops such a client, so its writes need not be durable before
        they are acknowledged.
        """
        return self._socket_export is not None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the greeting. Admitting this client may evict older pending handshakes."""
        self._transport = cast("asyncio.Transport", transport)
        peer = transport.get_extra_info("peername")
        self.origin = origin_of(str(peer[0])) if isinstance(peer, tuple) else "local"
        loop = asyncio.get_running_loop()
        self._deadline = loop.time() + HANDSHAKE_TIMEOUT_S
        if not self._server.handshakes.admit(self, loop.time()):
            self.abort()
            return
        self._timer = loop.call_later(HANDSHAKE_TIMEOUT_S, self.abort)
        self._transport.write(self._negotiation.greeting())

    def connection_lost(self, exc: Exception | None) -> None:
        """Clean up after a client that disconnected during the handshake."""
        del exc
        self._cleanup()

    def _cleanup(self) -> None:
        self._server.handshakes.discard(self)
        if self._timer is not None:
            self._timer.cancel()
        self._transport = None

    def due(self) -> float:
        """Return the handshake deadline in event loop time."""
        return self._deadline

    def abort(self) -> None:
        """Abort the connection."""
        if self._transport is not None:
            self._transport.abort()
        self._cleanup()

    def data_received(self, data: bytes) -> None:
        """Process the complete options received so far and send the replies."""
        if self._transport is None:
            return
        try:
            reply = self._negotiation.feed(data)
        except Corrupt as error:
            log.info("closing a connection during the handshake: %s", error.message)
            self.abort()
            return
        self._transport.write(reply)
        if self._negotiation.closed:
            self._transport.close()
        elif self._negotiation.start_tls:
            self._transport.pause_reading()
            self._upgrade = asyncio.get_running_loop().create_task(self._start_tls())
        elif self._negotiation.negotiated is not None:
            self._start_transmission(self._negotiation.negotiated)

    def _start_transmission(self, negotiated: NegotiatedOptions) -> None:
        transport = self._transport
        assert transport is not None
        session = self._server.create_session(
            self, negotiated._replace(name=negotiated.name or self._socket_export or "")
        )
        if session is None:
            self.abort()
            return
        self._cleanup()
        transport.set_protocol(session)
        session.begin(transport, self._negotiation.take_remaining())

    async def _start_tls(self) -> None:
        transport, tls = self._transport, self._tls
        assert transport is not None
        assert tls is not None
        loop = asyncio.get_running_loop()
        try:
            tls_transport = await loop.start_tls(
                transport,
                self,
                tls.context(self._psk),
                server_side=True,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
            )
        except (OSError, TimeoutError) as error:  # ssl.SSLError is an OSError
            log.info("a TLS handshake failed: %s", error)
            self.abort()
            return
        if self._transport is None or tls_transport is None:
            return
        name = peer_name(tls_transport.get_extra_info("ssl_object"))
        if not self._psk.identity and not tls.admits(name):
            log.info("rejected a client with the certificate of %s", name)
            self.abort()
            return
        self._transport = tls_transport
        self._negotiation.on_tls_established()
        # The TLS transport may never have been paused.
        with contextlib.suppress(RuntimeError):
            tls_transport.resume_reading()

    def _allowed_names(self) -> Sequence[str]:
        """Return the names of the exports that this client may see."""
        if self._socket_export is not None:
            return [self._socket_export]
        if self._psk.identity:
            return [self._psk.identity]
        return self._server.names

    def _find(self, name: str) -> ExportOffer | None:
        allowed = self._allowed_names()
        if name == "" and len(allowed) == 1:
            name = allowed[0]
        export = self._server.export(name)
        return None if export is None or name not in allowed else offer_of(export)

    def _list_exports(self) -> list[ExportOffer]:
        allowed_exports = [self._server.export(name) for name in self._allowed_names()]
        return [offer_of(export) for export in allowed_exports if export is not None]
