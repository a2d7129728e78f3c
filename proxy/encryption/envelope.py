"""The encryption envelope stored in an encrypted object's record. Pure.

A master key wraps the data key and binds it to the object's path, encryption method and layout.
Unwrapping fails if the record was moved to another name, or its parts were swapped or truncated.
With SSE-C, the customer key wraps the data key first, so both keys are needed.

Keys are used only through derivation with a random salt, so no nonce can repeat.
"""

from __future__ import annotations

import binascii
from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

import msgspec

from core.auth.key_wrap import DEFAULT_KEY_NAME
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from proxy.encryption.chunks import DATA_KEY_BYTES, Layout
from store.record import ObjectName

ATTRIBUTE = "encryption:seal"  # On an object, or on an upload before its object exists.
PART_SALT_ATTRIBUTE = (
    "encryption:salt"  # On a part, in hexadecimal. The part's upload has the envelope.
)
AES256, KMS, CUSTOMER = "AES256", "aws:kms", "SSE-C"
HIDDEN = b"attributes"
_SENSITIVE_PREFIX = (
    "s3:checksum-"  # Prefix of attributes that reveal information about the plaintext.
)


class Method(NamedTuple):
    """An object's encryption method. `key_id` names a KMS key, or is "" for the cluster key."""

    kind: str
    key_id: str = ""
    context: str = ""  # KMS encryption context, as base64-encoded JSON.
    bucket_key: bool = False
    customer_key: bytes = b""

    @property
    def is_opaque(self) -> bool:
        """Whether S3 hides the MD5 of objects encrypted with this method."""
        return self.kind != AES256


class EncryptionEnvelope(msgspec.Struct, array_like=True, frozen=True):
    """An object's wrapped data key and encryption parameters.

    `master` identifies the master key version that wrapped `sealed`.
    """

    kind: str
    key_id: str
    context: str
    bucket_key: bool
    master: bytes
    sealed: bytes
    layout: Layout = Layout()
    hidden: bytes = b""  # Attributes that would reveal information about the plaintext.
    # The associated data of the customer key's wrapping, if a restore has renamed the object.
    customer_binding: bytes = b""

    @property
    def method(self) -> Method:
        """The object's encryption method, without any customer key."""
        return Method(self.kind, self.key_id, self.context, self.bucket_key)

    def associated_data(self, where: ObjectName) -> bytes:
        """Return the AEAD associated data for the wrapped data key.

        It binds the key to the object's path, encryption parameters and layout.
        """
        return _encode((object_path(where), self.kind, self.key_id, self.context, self.layout))


class DataKey(NamedTuple):
    """An object's data key, with the MD5 of its plaintext if known."""

    key: bytes
    md5: bytes = b""

    @property
    def packed(self) -> bytes:
        """The key and the MD5, concatenated."""
        return self.key + self.md5


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(EncryptionEnvelope).decode


def data_key(packed: bytes) -> DataKey:
    """Split the output of `DataKey.packed` into a `DataKey`."""
    return DataKey(packed[:DATA_KEY_BYTES], packed[DATA_KEY_BYTES:])


def object_path(where: ObjectName) -> tuple[str, str, str]:
    """Return (account, container, name), with the name cut off at its first NUL.

    Internal records append a NUL and a suffix to the name of the object that they belong to.
    """
    return where.account, where.container, where.name.partition("\0")[0]


def envelope_of(attributes: Mapping[str, str]) -> EncryptionEnvelope | None:
    """Return a record's encryption envelope, or None if it is not encrypted.

    Raise Corrupt if the envelope is unreadable.
    """
    text = attributes.get(ATTRIBUTE)
    return None if text is None else _decode_cached(text)


# One request decodes the envelope several times, and it is large with ten thousand parts.
@lru_cache(maxsize=32)
def _decode_cached(text: str) -> EncryptionEnvelope:
    try:
        return _decode(binascii.a2b_base64(text, strict_mode=True))
    except (binascii.Error, *DECODE_ERRORS):
        raise Corrupt("BadSeal", "a record's encryption metadata cannot be read") from None


def sensitive_attributes(attributes: Mapping[str, str]) -> dict[str, str]:
    """Return the attributes that would let a reader confirm a guessed plaintext."""
    return {name: value for name, value in attributes.items() if name.startswith(_SENSITIVE_PREFIX)}


def encode_envelope(envelope: EncryptionEnvelope) -> str:
    """Encode an envelope as an attribute value."""
    return binascii.b2a_base64(_encode(envelope), newline=False).decode()


def kms_key_name(key_id: str) -> str:
    """Extract the key name from a KMS key ID, alias or ARN. Return "" for the default key."""
    name = key_id.strip()
    if name.startswith("arn:") and name.count(":") >= 5:
        name = name.split(":", 5)[-1]
    name = name.removeprefix("key/").removeprefix("alias/")
    return "" if name in {DEFAULT_KEY_NAME, "aws/s3"} else name
