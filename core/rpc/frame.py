"""Frames between Ringstack processes, and the connection handshake. Pure.

A frame is a fixed 24-byte header, a msgpack head and a raw body.

The handshake proves that both sides know the installation's key. The server sends a nonce, the
client replies with its own nonce and a MAC over both, and the server replies with its MAC. Each MAC
covers the sender's role, which prevents reflection, and fresh nonces prevent replay.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from typing import NamedTuple

from core import limits
from core.data_format import FIRST_SHARED_FORMAT, SHARED_FORMAT_MAX, SHARED_FORMAT_MIN
from core.errors import Corrupt

# Fields: head length, body length, call number, ring epoch, device, operation, status.
HEADER = struct.Struct("<IIIIIBBxx")
HEADER_BYTES = HEADER.size
NONCE_BYTES = 32
MAC_BYTES = 32
PROTOCOL = b"RSTK"
MAGIC = PROTOCOL + bytes([SHARED_FORMAT_MIN])
HELLO_BYTES = len(MAGIC) + NONCE_BYTES
PROOF_BYTES = NONCE_BYTES + MAC_BYTES


class Frame(NamedTuple):
    """One message.

    In replies, `status` 0 means success. In calls, `status` 1 marks background work for which no
    client is waiting.
    """

    call: int
    operation: int
    status: int
    device: int
    epoch: int
    head: bytes
    body: bytes | memoryview


class FrameHead(NamedTuple):
    """A decoded fixed header."""

    head_bytes: int
    body_bytes: int
    call: int
    epoch: int
    device: int
    operation: int
    status: int


def encode_header(frame: Frame) -> bytes:
    """Return the fixed header of a frame."""
    return HEADER.pack(
        len(frame.head),
        len(frame.body),
        frame.call,
        frame.epoch,
        frame.device,
        frame.operation,
        frame.status,
    )


def decode_header(data: bytes | memoryview | bytearray, offset: int = 0) -> FrameHead:
    """Decode a header, raising Corrupt if a length exceeds its limit."""
    head = FrameHead(*HEADER.unpack_from(data, offset))
    if head.head_bytes > limits.FRAME_HEAD_BYTES_MAX or head.body_bytes > limits.FRAME_BYTES_MAX:
        raise Corrupt("FrameTooLarge", "a frame's declared length exceeds the limit")
    return head


def mac(key: bytes, role: bytes, server_nonce: bytes, client_nonce: bytes) -> bytes:
    """Return the 32-byte keyed BLAKE2b of the role and both nonces."""
    return hashlib.blake2b(
        role + server_nonce + client_nonce, key=key, digest_size=MAC_BYTES
    ).digest()


def hello(nonce: bytes) -> bytes:
    """Return the server's first handshake message."""
    return MAGIC + nonce


def read_hello(data: bytes) -> bytes:
    """Return the nonce of a server's hello message (HELLO_BYTES long).

    Raises:
        Corrupt: The server uses another protocol, or it has no shared format in common with
            this release.
    """
    if data[: len(PROTOCOL)] != PROTOCOL:
        raise Corrupt("BadHello", "the peer does not use this protocol")
    # The byte is the peer's oldest format. A peer with an older range is stopped at its own start.
    if not FIRST_SHARED_FORMAT <= (version := data[len(PROTOCOL)]) <= SHARED_FORMAT_MAX:
        raise Corrupt(
            "BadHello",
            f"the peer uses data format {version}, which this node does not support. Install the "
            "same release on all nodes (see docs/operations/upgrade.md)",
        )
    return data[len(MAGIC) :]


def client_proof(key: bytes, server_nonce: bytes, client_nonce: bytes) -> bytes:
    """Return the client's handshake message: its nonce and its MAC."""
    return client_nonce + mac(key, b"client", server_nonce, client_nonce)


def check_client_proof(key: bytes, server_nonce: bytes, proof: bytes) -> bytes | None:
    """Verify the client's proof; return the server's MAC, or None if it is invalid."""
    client_nonce, claimed = proof[:NONCE_BYTES], proof[NONCE_BYTES:]
    if not hmac.compare_digest(claimed, mac(key, b"client", server_nonce, client_nonce)):
        return None
    return mac(key, b"server", server_nonce, client_nonce)


def check_server_proof(key: bytes, server_nonce: bytes, client_nonce: bytes, proof: bytes) -> bool:
    """Return True if the server's MAC proves that it knows the key."""
    return hmac.compare_digest(proof, mac(key, b"server", server_nonce, client_nonce))
