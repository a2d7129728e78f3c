"""TLS on a connection that has begun: the first byte tells whether a client speaks it, so that one port serves both.

The event loop offers TLS only to those who know before the first byte. This transport stands between a protocol and its socket instead:
what comes from the socket goes through `receive`, what is written leaves encrypted.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Iterable, Iterator
from typing import Any

HANDSHAKE = (
    0x16  # first byte of a TLS connection (RFC 8446, section 5.1); no HTTP request begins so
)
HEAD_BYTES = 5  # of a record: its type, a version, and the length of what follows
RECORD_BYTES_MAX = 16 << 10  # of what one says
PIECE_BYTES = (
    64 << 10
)  # encrypted at once: room for the largest is kept for as long as a connection lasts
SILENT_RECORDS_MAX = 1000  # a handshake needs ten, and new keys one in many gigabytes; but each may cost us a fifth of a millisecond


class TlsTransport(asyncio.Transport):
    """The server's side of TLS above a transport."""

    def __init__(self, below: asyncio.Transport, context: ssl.SSLContext) -> None:
        super().__init__()
        self._below = below
        self._coming, self._leaving = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._coming, self._leaving, server_side=True)
        self._rest = b""  # a record that has not come to its end
        self._silent = 0  # records that said nothing
        self._ready = False
        self.ended = False  # the client has said that it sends no more

    @property
    def version(self) -> str:
        """The negotiated protocol version, such as "1.3"; empty during the handshake."""
        return (self._tls.version() or "").removeprefix("TLSv")

    def receive(self, data: bytes) -> bytes:
        """What the client says with bytes from the socket; empty while it shakes hands. Raises ssl.SSLError, with its reason sent."""
        pieces: list[bytes] = []
        try:
            for record in self._records(data):
                self._coming.write(record)
                pieces.append(self._said())
        finally:
            self._flush()
        return b"".join(pieces)

    def _records(self, data: bytes) -> Iterator[memoryview]:
        """One at a time, so that they can be counted."""
        view = memoryview(self._rest + data)
        while len(view) >= HEAD_BYTES:
            end = HEAD_BYTES + int.from_bytes(view[3:HEAD_BYTES], "big")
            if end > len(view):
                break
            yield view[:end]
            view = view[end:]
        self._rest = bytes(view)

    def _said(self) -> bytes:
        """What the client says with a record."""
        try:
            if self._ready:
                piece = self._tls.read(RECORD_BYTES_MAX)
                self.ended = not piece
                return piece
            self._tls.do_handshake()
            self._ready = True
        except ssl.SSLWantReadError:
            self._silent += 1
            if self._silent > SILENT_RECORDS_MAX:
                raise ssl.SSLError("the client says nothing in too many records") from None
        return b""

    def _flush(self) -> None:
        if self._leaving.pending:
            self._below.write(self._leaving.read())

    # -- as the protocol sees it ---------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Encrypt and send."""
        if self._below.is_closing():
            return
        left = memoryview(data)
        try:
            while left:
                left = left[self._tls.write(left[:PIECE_BYTES]) :]
                self._flush()
        except ssl.SSLError:  # the client has ended it with an alert
            self._below.abort()

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview[Any]]) -> None:
        """Encrypt and send as one piece."""
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        """TLS has an end of its own, after which the client may still send."""
        return True

    def write_eof(self) -> None:
        """Say that nothing more will be sent."""
        self._say_end()
        self._below.write_eof()

    def close(self) -> None:
        """Say so, and close once all is sent."""
        self._say_end()
        self._below.close()

    def _say_end(self) -> None:
        with contextlib.suppress(
            ssl.SSLError
        ):  # the client has not said it too: we don't wait for it
            self._tls.unwrap()
        self._flush()

    def abort(self) -> None:
        """Close at once."""
        self._below.abort()

    def is_closing(self) -> bool:
        """The socket is on its way out."""
        return self._below.is_closing()

    def is_reading(self) -> bool:
        """Something may come."""
        return self._below.is_reading()

    def pause_reading(self) -> None:
        """Let the client wait."""
        self._below.pause_reading()

    def resume_reading(self) -> None:
        """Read on."""
        self._below.resume_reading()

    def get_write_buffer_size(self) -> int:
        """Bytes not yet sent, encrypted."""
        return self._below.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Of the socket."""
        return self._below.get_extra_info(name, default)
