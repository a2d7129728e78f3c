"""What the record of an encrypted object says of its encryption. Pure.

The data key is sealed by a master key together with the object's place, what encrypts it and its layout: a record that was moved to
another name, or whose parts were exchanged or cut off, does not open. With a customer's key it is sealed by that first, so both keys
are needed. Keys are never used directly, only what is derived of them with a random salt; so no nonce can repeat.
"""

from __future__ import annotations

import binascii
from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag

from core.errors import Corrupt
from proxy.encryption.chunks import DATA_KEY_BYTES, NONCE_BYTES, SALT_BYTES, Layout, derive_cipher
from store.record import ObjectName

ATTRIBUTE = "encryption:seal"  # of an object, and of an upload before there is one
PART = "encryption:salt"  # of a part, in hexadecimal; its upload has the seal
AES256, KMS, CUSTOMER = "AES256", "aws:kms", "SSE-C"
HIDDEN = b"attributes"
_TELLING = "s3:checksum-"  # what such attributes begin with
_DOMAIN = b"ringstack seal 1"
_NONCE = bytes(NONCE_BYTES)  # each derived key seals once


class Method(NamedTuple):
    """What an object is to be encrypted with. `key_id`: of a KMS key, "" for the cluster's own."""

    kind: str
    key_id: str = ""
    context: str = ""  # of KMS, base64 of JSON
    bucket_key: bool = False
    customer_key: bytes = b""

    @property
    def is_opaque(self) -> bool:
        """S3 shows no MD5 of such objects."""
        return self.kind != AES256


class EncryptionEnvelope(msgspec.Struct, array_like=True, frozen=True):
    """`master`: which master key has sealed `sealed`."""

    kind: str
    key_id: str
    context: str
    bucket_key: bool
    master: bytes
    sealed: bytes
    layout: Layout = Layout()
    hidden: bytes = b""  # attributes that would tell something of the text

    @property
    def method(self) -> Method:
        """What the object is encrypted with, but for a customer's key."""
        return Method(self.kind, self.key_id, self.context, self.bucket_key)

    def bound(self, where: ObjectName) -> bytes:
        """All that has to be as it was when the key was sealed."""
        return _encode((object_path(where), self.kind, self.key_id, self.context, self.layout))


class DataKey(NamedTuple):
    """The key of an object, and the MD5 of its plain text when that is known."""

    key: bytes
    md5: bytes = b""

    @property
    def packed(self) -> bytes:
        """Both in one."""
        return self.key + self.md5


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(EncryptionEnvelope).decode


def data_key(packed: bytes) -> DataKey:
    """The parts of `DataKey.packed`."""
    return DataKey(packed[:DATA_KEY_BYTES], packed[DATA_KEY_BYTES:])


def object_path(where: ObjectName) -> tuple[str, str, str]:
    """Account, container and name; records that are kept beside an object have more in theirs, after a NUL."""
    return where.account, where.container, where.name.partition("\0")[0]


def seal_of(attributes: Mapping[str, str]) -> EncryptionEnvelope | None:
    """The seal of a record, None when it is not encrypted. Raises Corrupt."""
    text = attributes.get(ATTRIBUTE)
    return None if text is None else _decoded(text)


@lru_cache(maxsize=32)  # one request looks several times, and that of ten thousand parts is long
def _decoded(text: str) -> EncryptionEnvelope:
    try:
        return _decode(binascii.a2b_base64(text, strict_mode=True))
    except (binascii.Error, msgspec.MsgspecError):
        raise Corrupt("BadSeal", "what a record says of its encryption cannot be read") from None


def sensitive_attributes(attributes: Mapping[str, str]) -> dict[str, str]:
    """Those by which somebody could see whether he has guessed a text."""
    return {name: one for name, one in attributes.items() if name.startswith(_TELLING)}


def attribute_of(seal: EncryptionEnvelope) -> str:
    """The seal as an attribute."""
    return binascii.b2a_base64(_encode(seal), newline=False).decode()


def wrap(key: bytes, secret: bytes, bound: bytes, salt: bytes) -> bytes:
    """Seal a secret by a key; `salt` is random and used for nothing else."""
    assert len(salt) == SALT_BYTES
    return salt + derive_cipher(key, _DOMAIN, salt).encrypt(_NONCE, secret, bound)


def unwrap(key: bytes, wrapped: bytes, bound: bytes) -> bytes | None:
    """The secret; None when the key is another one, or anything was changed."""
    salt, rest = wrapped[:SALT_BYTES], wrapped[SALT_BYTES:]
    try:
        return derive_cipher(key, _DOMAIN, salt).decrypt(_NONCE, rest, bound)
    except InvalidTag:
        return None


DEFAULT = "default"  # the KMS key of those who name none: the cluster's own


def name_of(key_id: str) -> str:
    """The name in a KMS key id: itself, an alias or an ARN of either; "" for the default key."""
    name = key_id.strip()
    if name.startswith("arn:") and name.count(":") >= 5:
        name = name.split(":", 5)[-1]
    name = name.removeprefix("key/").removeprefix("alias/")
    return "" if name in {DEFAULT, "aws/s3"} else name
