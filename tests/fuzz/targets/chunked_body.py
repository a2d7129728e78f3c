"""The aws-chunked decoder. The mode selects the variant, and each `@` becomes a valid signature."""

from __future__ import annotations

import hashlib
import hmac
import re

from proxy.s3.protocol import chunked
from proxy.s3.protocol.errors import S3Error
from tests.fuzz.harness import split

VARIANTS = (chunked.SIGNED, chunked.SIGNED_TRAILER, chunked.UNSIGNED_TRAILER)
CHAIN = chunked.SignatureChain(b"key", "20130524T000000Z", "scope", "seed")
CODES = {"IncompleteBody", "InvalidRequest", "MalformedTrailerError", "SignatureDoesNotMatch"}
CHECKSUM = "x-amz-checksum-crc32"
HEAD = re.compile(rb"([0-9a-fA-F]{1,16})(;[^\n]*)?\r\n")
WRONG_LENGTH = 0x80


def seeds() -> list[bytes]:
    chunks = b"5;chunk-signature=@\r\nhello\r\n1;chunk-signature=@\r\n!\r\n0;chunk-signature=@\r\n"
    trailer = CHECKSUM.encode() + b":DUoRhQ==\r\n"
    return [
        b"\0" + chunks + b"\r\n",
        b"\1" + chunks + trailer + b"x-amz-trailer-signature:@\r\n\r\n",
        b"\2" + b"5;" + b"x" * 4000 + b"\r\nhello\r\n0\r\n" + trailer + b"\r\n",
        b"\2" + b"5\r\nhello\r\n0\r\n" + trailer + b"\r\n",
    ]


def check(mode: int, data: bytes) -> bool:
    variant = VARIANTS[mode % len(VARIANTS)]
    body, payload, signatures = _sign(data)
    length = len(payload) + (mode % 2 * 2 - 1 if mode & WRONG_LENGTH else 0)
    result = _decode(variant, length, [body])
    assert result == _decode(variant, length, split(body, mode % 16))
    if isinstance(result, str):
        assert result in CODES
        return False
    assert (result[0], len(result[0])) == (payload, length)
    assert set(result[1]) == (set() if variant == chunked.SIGNED else {CHECKSUM})
    required = {chunked.SIGNED: signatures[:-1], chunked.SIGNED_TRAILER: signatures}
    assert all(signature in body for signature in required.get(variant, ()))
    return True


def _decode(variant: str, length: int, pieces: list[bytes]) -> tuple[bytes, dict[str, str]] | str:
    """Return the payload and the trailers, or an error code."""
    decoder = chunked.Decoder(
        variant,
        length,
        chain=None if variant == chunked.UNSIGNED_TRAILER else CHAIN,
        declared_trailers=frozenset({CHECKSUM}),
    )
    payload = b""
    try:
        for piece in pieces:
            payload += b"".join(decoder.feed(piece))
            assert len(decoder._line) <= chunked.LINE_BYTES_MAX
        decoder.finish()
    except S3Error as error:
        return error.code
    return payload, decoder.trailers


def _sign(data: bytes) -> tuple[bytes, bytes, list[bytes]]:
    """Return the signed body, its payload, and the signatures of its chunks and its trailer."""
    body, payload, signatures = b"", b"", [CHAIN.seed.encode()]

    def sign(kind: str, *parts: bytes) -> bytes:
        lines = [f"AWS4-HMAC-SHA256-{kind}", CHAIN.timestamp, CHAIN.scope, signatures[-1].decode()]
        lines += [hashlib.sha256(part).hexdigest() for part in parts]
        signature = hmac.digest(CHAIN.key, "\n".join(lines).encode(), "sha256").hex().encode()
        signatures.append(signature)
        return signature

    while head := HEAD.match(data):
        size, data = int(head[1], 16), data[head.end() :]
        body += head[0].replace(b"@", sign("PAYLOAD", b"", data[:size]))
        if not size:
            break
        body, payload, data = body + data[: size + 2], payload + data[:size], data[size + 2 :]
    fields = [line.partition(b":") for line in data.split(b"\n")]
    lines = sorted(
        name.strip().lower() + b":" + value.strip() + b"\n"
        for name, colon, value in fields
        if colon and b"x-amz-trailer-signature" not in name.lower()
    )
    body += data.replace(b"@", sign("TRAILER", b"".join(lines)))
    return body, payload, signatures[1:]
