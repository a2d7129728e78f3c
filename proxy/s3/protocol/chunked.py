"""Incremental decoder for the aws-chunked body encoding. Pure.

The decoder buffers only an unfinished line, whose length is bounded. In signed modes, each chunk's
signature is verified after its last byte, and the trailer's when the trailer ends. A caller must
commit nothing before `finish` returns. A truncated body raises IncompleteBody, unless it lacks only
the final empty line.

Reference: Amazon S3 API, "Signature Calculations for the Authorization Header: Transferring Payload
in Multiple Chunks" and "... Including Trailing Headers".
"""

from __future__ import annotations

import hashlib
import hmac
from typing import NamedTuple

from core import limits
from proxy.s3.protocol.errors import S3Error

SIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
SIGNED_TRAILER = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
UNSIGNED_TRAILER = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
MODES = frozenset({SIGNED, SIGNED_TRAILER, UNSIGNED_TRAILER})

LINE_BYTES_MAX = 4096
TRAILER_LINES_MAX = 16
SIZE_DIGITS_MAX = 16
_EMPTY_SHA256 = hashlib.sha256(b"").hexdigest()
_SIGNATURE = b"x-amz-trailer-signature"
_HEX_DIGITS = b"0123456789abcdefABCDEF"

HEAD, DATA, DATA_END, TRAILER, DONE = "head", "data", "data-end", "trailer", "done"


class SignatureChain(NamedTuple):
    """Inputs for chunk signatures: derived key, time, scope and seed signature."""

    key: bytes
    timestamp: str
    scope: str
    seed: str


class Decoder:
    """Decoder for one body. `length` is x-amz-decoded-content-length in bytes."""

    def __init__(
        self,
        mode: str,
        length: int,
        *,
        chain: SignatureChain | None,
        declared_trailers: frozenset[str],
    ) -> None:
        assert mode in MODES
        assert (chain is not None) == (mode != UNSIGNED_TRAILER)
        self.trailers: dict[str, str] = {}
        self._chain = chain
        self._previous = "" if chain is None else chain.seed
        self._with_trailer = mode != SIGNED
        self._declared_trailers = declared_trailers
        self._remaining = length  # Decoded bytes still expected.
        self._state = HEAD
        self._line = bytearray()
        self._chunk_left = 0
        self._is_last_chunk = False  # The current chunk is the final, empty one.
        self._signature = ""
        self._hash = hashlib.sha256()
        self._lines: list[bytes] = []  # Trailer lines, collected to verify their signature.
        self._saw_blank_line = False  # An empty line has followed the trailer lines.

    def feed(self, data: bytes) -> list[bytes]:
        """Decode a piece of the body and return the data in it. Raise S3Error if invalid."""
        pieces: list[bytes] = []
        position = 0
        end = len(data)
        while position < end:
            if self._state is DATA:
                piece = data[position : position + self._chunk_left]
                position += len(piece)
                self._consume(piece)
                pieces.append(piece)
            elif self._state is DONE:
                raise _incomplete("there are bytes after the last chunk")
            else:
                position = self._read_line(data, position)
        return pieces

    def finish(self) -> None:
        """End the body, and raise IncompleteBody unless it was complete."""
        if not self._line:
            # Some clients omit the final empty line, which carries no information.
            if self._state is TRAILER and (self._saw_blank_line or self._has_complete_trailer()):
                self._end_trailer()
            elif self._state is DATA_END and self._is_last_chunk:
                self._state = DONE
        if self._state is not DONE:
            raise _incomplete("the body ended before its last chunk")
        if self._remaining:
            raise _incomplete("the body is shorter than x-amz-decoded-content-length")

    def _has_complete_trailer(self) -> bool:
        lacks_signature = self._chain is not None and _SIGNATURE.decode() not in self.trailers
        return not lacks_signature and self._declared_trailers <= self.trailers.keys()

    def _consume(self, piece: bytes) -> None:
        self._chunk_left -= len(piece)
        if self._chain is not None:
            self._hash.update(piece)
        if not self._chunk_left:
            self._end_chunk()
            self._state = DATA_END

    def _read_line(self, data: bytes, position: int) -> int:
        """Buffer input up to the next LF, and return the position after the bytes used."""
        newline = data.find(b"\n", position)
        stop = len(data) if newline < 0 else newline + 1
        if len(self._line) + stop - position > LINE_BYTES_MAX:
            raise _malformed("a chunk header or trailer line is too long")
        self._line += data[position:stop]
        if newline >= 0:
            line = bytes(self._line)
            self._line.clear()
            if line.endswith(b"\r\n"):
                self._on_line(line[:-2])
            elif self._state is TRAILER:
                self._on_line(line[:-1])
            else:
                raise _malformed("a line does not end in CR LF")
        return stop

    def _on_line(self, line: bytes) -> None:
        if self._state is HEAD:
            self._on_head(line)
        elif self._state is DATA_END:
            if line:
                raise _malformed("chunk data is not followed by CR LF")
            self._state = DONE if self._is_last_chunk else HEAD
        else:
            self._on_trailer(line)

    def _on_head(self, line: bytes) -> None:
        """Parse a chunk header, `<hex size>[;chunk-signature=<hex>]`."""
        digits, _, extension = line.partition(b";")
        if not digits or len(digits) > SIZE_DIGITS_MAX or digits.translate(None, _HEX_DIGITS):
            raise _malformed("a chunk size is not a hexadecimal number")
        size = int(digits, 16)
        if self._chain is not None:
            name, _, value = extension.partition(b"=")
            if name.strip() != b"chunk-signature":
                raise _malformed("a chunk has no signature")
            self._signature = value.strip().decode("latin-1")
        if size > self._remaining:
            raise _incomplete("the chunks hold more than x-amz-decoded-content-length")
        self._remaining -= size
        if size:
            self._chunk_left = size
            self._state = DATA
            return
        self._is_last_chunk = True
        self._end_chunk()
        self._state = TRAILER if self._with_trailer else DATA_END

    def _end_chunk(self) -> None:
        """Verify the chunk that just ended."""
        if self._chain is None:
            return
        self._verify(
            f"AWS4-HMAC-SHA256-PAYLOAD\n{self._chain.timestamp}\n{self._chain.scope}\n"
            f"{self._previous}\n{_EMPTY_SHA256}\n{self._hash.hexdigest()}",
            self._signature,
        )
        self._hash = hashlib.sha256()

    def _verify(self, to_sign: str, signature: str) -> None:
        assert self._chain is not None
        expected = hmac.digest(self._chain.key, to_sign.encode("utf-8", "replace"), "sha256").hex()
        if not hmac.compare_digest(expected.encode(), signature.encode("utf-8", "replace")):
            raise S3Error("SignatureDoesNotMatch")
        self._previous = expected

    def _on_trailer(self, line: bytes) -> None:
        """Parse a trailer line, `<name>:<value>`.

        In the reference grammar, the line ends in a bare LF and an empty line precedes the
        signature. The reference example and most clients use CR LF and no empty line. minio-go
        sends the empty line even if no signature follows.
        """
        if not line:
            if _SIGNATURE.decode() in self.trailers or self._saw_blank_line or not self._lines:
                self._end_trailer()
            self._saw_blank_line = True
            return
        if len(self._lines) >= TRAILER_LINES_MAX:
            raise S3Error("MalformedTrailerError")
        name, colon, value = line.partition(b":")
        name = name.strip().lower()
        try:
            key, text = name.decode("ascii"), value.strip().decode("ascii")
        except UnicodeDecodeError:
            raise S3Error("MalformedTrailerError") from None
        if not colon or not key or key in self.trailers:
            raise S3Error("MalformedTrailerError")
        self.trailers[key] = text
        if name != _SIGNATURE:
            self._lines.append(name + b":" + value.strip() + b"\n")

    def _end_trailer(self) -> None:
        """Check that the trailer has the declared fields and, if required, a signature."""
        signature = self.trailers.pop(_SIGNATURE.decode(), None)
        if self._chain is not None:
            digest = hashlib.sha256(b"".join(sorted(self._lines))).hexdigest()
            self._verify(
                f"AWS4-HMAC-SHA256-TRAILER\n{self._chain.timestamp}\n{self._chain.scope}\n"
                f"{self._previous}\n{digest}",
                signature or "",
            )
        elif signature is not None:
            raise S3Error("MalformedTrailerError")
        if frozenset(self.trailers) != self._declared_trailers:
            raise S3Error("MalformedTrailerError")
        self._state = DONE


def decoded_length(value: bytes | None) -> int:
    """Parse x-amz-decoded-content-length, in bytes.

    Raises:
        S3Error: MissingContentLength or InvalidArgument.
    """
    if value is None:
        raise S3Error("MissingContentLength")
    if not value.isdigit() or len(value) > 20:
        raise S3Error("InvalidArgument", "x-amz-decoded-content-length is not a number.")
    return int(value)


def _incomplete(message: str) -> S3Error:
    return S3Error("IncompleteBody", f"The request body terminated unexpectedly: {message}")


def _malformed(message: str) -> S3Error:
    return S3Error("InvalidRequest", f"The aws-chunked body is malformed: {message}")


assert LINE_BYTES_MAX < limits.HEADER_BYTES_MAX
