"""The part of a message that never changes, and is stored only in the log. Pure."""

from __future__ import annotations

import hashlib
from typing import NamedTuple

import msgspec

DIGEST_BYTES = 12


class Attribute(msgspec.Struct, frozen=True, array_like=True):
    """A message attribute of SQS or SNS. The value of a `String` or `Number` is UTF-8."""

    data_type: str
    value: bytes


class Payload(msgspec.Struct, frozen=True, omit_defaults=True):
    """A message's body and attributes.

    Attributes:
        is_json: Whether the body is a JSON document that Zaqar returns as such, not as a string.
        sender: The `SenderId` of SQS.
        trace_header: The `AWSTraceHeader` system attribute of SQS.
        route: The subscriptions that have forwarded the message, oldest first. It bounds loops.
    """

    body: str
    attributes: dict[str, Attribute] = {}
    is_json: bool = False
    sender: str = ""
    trace_header: str = ""
    route: tuple[str, ...] = ()


class EncodedPayload(NamedTuple):
    """A payload's bytes, and the digest under which a log entry stores them."""

    digest: bytes
    data: bytes


_encode = msgspec.msgpack.Encoder().encode
decode_payload = msgspec.msgpack.Decoder(Payload).decode


def encode_payload(payload: Payload) -> EncodedPayload:
    """Encode a payload. Equal payloads have equal digests, so a fan-out stores only one copy."""
    data = _encode(payload)
    return EncodedPayload(hashlib.sha256(data).digest()[:DIGEST_BYTES], data)
