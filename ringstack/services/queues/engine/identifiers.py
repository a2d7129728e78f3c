"""Public IDs and receipt handles, which are derived from numbers and a project's secret. Pure.

Nothing is stored for either. An ID does not reveal how many messages a project has sent.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
import struct
from typing import NamedTuple

from core.errors import Refused

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_HANDLE = re.compile(r"[A-Za-z0-9_-]{48}")
_NUMBERS = struct.Struct(">QQ")
_SIGNATURE_BYTES = 20
_NUMBER_MASK = 2**62 - 1  # The two bits above it hold the variant of a UUID (RFC 9562).


class Receipt(NamedTuple):
    """The content of a receipt handle: a message, and the receive that returned it."""

    sequence: int
    hold: int


def signature(secret: bytes, purpose: bytes, data: bytes, size: int = _SIGNATURE_BYTES) -> bytes:
    """Return a message authentication code of `size` bytes. `purpose` has at most 16 bytes."""
    return hashlib.blake2b(data, key=secret, person=purpose, digest_size=size).digest()


def public_id(secret: bytes, number: int) -> str:
    """Return the ID of a message, claim or subscription, in the form of a random UUID."""
    tag = bytearray(signature(secret, b"id", number.to_bytes(8), 8))
    tag[6] = tag[6] & 0x0F | 0x40
    text = f"{tag.hex()}{2**63 | number ^ _mask(secret, bytes(tag)):016x}"
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def number_of(secret: bytes, identifier: str) -> int | None:
    """Return the number from which `public_id` derived an ID, or None for any other text."""
    if not _UUID.fullmatch(identifier):
        return None
    raw = bytes.fromhex(identifier.replace("-", ""))
    number = int.from_bytes(raw[8:]) & _NUMBER_MASK ^ _mask(secret, raw[:8])
    return number if hmac.compare_digest(public_id(secret, number), identifier) else None


def _mask(secret: bytes, tag: bytes) -> int:
    return int.from_bytes(signature(secret, b"mask", tag, 8)) & _NUMBER_MASK


def receipt_handle(secret: bytes, queue_name: str, receipt: Receipt) -> str:
    """Return a handle that is valid only for the given queue."""
    numbers = _NUMBERS.pack(*receipt)
    signed = numbers + signature(secret, b"receipt", numbers + queue_name.encode())
    return base64.urlsafe_b64encode(signed).decode()


def parse_receipt_handle(secret: bytes, queue_name: str, handle: str) -> Receipt:
    """Return a handle's content, or raise Refused("ReceiptHandleIsInvalid")."""
    if _HANDLE.fullmatch(handle):
        receipt = Receipt(*_NUMBERS.unpack_from(base64.urlsafe_b64decode(handle)))
        if hmac.compare_digest(receipt_handle(secret, queue_name, receipt), handle):
            return receipt
    raise Refused(
        "ReceiptHandleIsInvalid",
        f'The input receipt handle "{handle[:1024]}" is not a valid receipt handle.',
    )
