"""S3 default bucket encryption, stored as a container attribute. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from proxy.encryption.envelope import AES256, Method, kms_key_name

ATTRIBUTE = "s3:encryption"


class BucketEncryption(msgspec.Struct, frozen=True, omit_defaults=True):
    """The default encryption settings of a bucket.

    `algorithm` is AES256 or aws:kms, and `key_id` is stored as the client sent it.
    `blocks_customer_keys` rejects objects with a customer-provided key. `blocks_none` records that
    the client explicitly blocked nothing. That is also the default, but the client expects to read
    it back.
    """

    algorithm: str = AES256
    key_id: str = ""
    bucket_key: bool = False
    blocks_customer_keys: bool = False
    blocks_none: bool = False

    @property
    def method(self) -> Method:
        """The encryption method for new objects."""
        return Method(self.algorithm, kms_key_name(self.key_id), bucket_key=self.bucket_key)


_decode = msgspec.json.Decoder(BucketEncryption).decode


def default_encryption_of(attributes: Mapping[str, str]) -> BucketEncryption | None:
    """Return a container's default encryption, or None if it has none.

    Raise Corrupt if the attribute is unreadable.
    """
    text = attributes.get(ATTRIBUTE)
    return None if text is None else _decode_cached(text)


@lru_cache(maxsize=1024)
def _decode_cached(text: str) -> BucketEncryption:
    try:
        return _decode(text)
    except DECODE_ERRORS:
        raise Corrupt(
            "BadDefault", "a container's encryption configuration cannot be read"
        ) from None


def encode_default(default: BucketEncryption) -> str:
    """Encode default encryption settings as an attribute value."""
    return msgspec.json.encode(default).decode()
