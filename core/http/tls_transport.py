"""TLS on an already open connection, so that one port serves HTTP and HTTPS.

The first byte shows whether a client uses TLS, but the event loop's own TLS must be chosen before
that. This transport sits between a protocol and its socket instead. Incoming data passes through
`receive`, and written data is encrypted.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Iterable, Iterator
from typing import Any

HANDSHAKE = (
    # First byte of a TLS connection (RFC 8446, section 5.1). No HTTP request starts with it.
    0x16
)
HEAD_BYTES = 5  # Record header: type, version and payload length.
RECORD_BYTES_MAX = 16 << 10  # Maximum plaintext per record.
# Bytes encrypted per write. The buffer keeps its largest size for the life of the connection.
PIECE_BYTES = 64 << 10
# Limit on records without data, each of which can cost 0.2 ms. A handshake needs ten, and a key
# update one per many gigabytes.
EMPTY_RECORDS_MAX = 1000


class TlsTransport(asyncio.Transport):
    """Server-side TLS on top of another transport."""

    def __init__(self, transport: asyncio.Transport, context: ssl.SSLContext) -> None:
        super().__init__()
        self._transport = transport
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._partial_record = b""  # An incomplete record.
        self._empty_records = 0  # Count of records without application data.
        self._ready = False
        self.ended = False  # The client has sent close_notify.

    @property
    def version(self) -> str:
        """The negotiated protocol version, such as "1.3"; empty during the handshake."""
        return (self._tls.version() or "").removeprefix("TLSv")

    def receive(self, data: bytes) -> bytes:
        """Decrypt bytes from the socket; the result is empty during the handshake.

        Raises:
            ssl.SSLError: TLS failed, and the alert has been sent to the client.
        """
        pieces: list[bytes] = []
        try:
            for record in self._records(data):
                self._incoming.write(record)
                pieces.append(self._read_record())
        finally:
            self._flush()
        return b"".join(pieces)

    def _records(self, data: bytes) -> Iterator[memoryview]:
        """Yield each complete TLS record, and buffer an incomplete one for the next call.

        Records are yielded one at a time so that the caller can count them.
        """
        view = memoryview(self._partial_record + data)
        while len(view) >= HEAD_BYTES:
            end = HEAD_BYTES + int.from_bytes(view[3:HEAD_BYTES], "big")
            if end > len(view):
                break
            yield view[:end]
            view = view[end:]
        self._partial_record = bytes(view)

    def _read_record(self) -> bytes:
        """Process one record and return its plaintext, if any."""
        try:
            if self._ready:
                piece = self._tls.read(RECORD_BYTES_MAX)
                self.ended = not piece
                return piece
            self._tls.do_handshake()
            self._ready = True
        except ssl.SSLWantReadError:
            self._empty_records += 1
            if self._empty_records > EMPTY_RECORDS_MAX:
                raise ssl.SSLError("the client sent too many records without data") from None
        return b""

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._transport.write(self._outgoing.read())

    # -- transport interface ----------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Encrypt and send data."""
        if self._transport.is_closing():
            return
        left = memoryview(data)
        try:
            while left:
                left = left[self._tls.write(left[:PIECE_BYTES]) :]
                self._flush()
        except ssl.SSLError:  # The client has ended the session with an alert.
            self._transport.abort()

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview[Any]]) -> None:
        """Encrypt and send several buffers as one."""
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        """Return True, because the client may keep sending after a TLS close_notify."""
        return True

    def write_eof(self) -> None:
        """Send close_notify and half-close the socket."""
        self._send_close_notify()
        self._transport.write_eof()

    def close(self) -> None:
        """Send close_notify and close after all data is sent."""
        self._send_close_notify()
        self._transport.close()

    def _send_close_notify(self) -> None:
        with contextlib.suppress(ssl.SSLError):  # Do not wait for the client's close_notify.
            self._tls.unwrap()
        self._flush()

    def abort(self) -> None:
        self._transport.abort()

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def is_reading(self) -> bool:
        return self._transport.is_reading()

    def pause_reading(self) -> None:
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        self._transport.resume_reading()

    def get_write_buffer_size(self) -> int:
        """Return the number of encrypted bytes not yet sent."""
        return self._transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the underlying socket."""
        return self._transport.get_extra_info(name, default)
