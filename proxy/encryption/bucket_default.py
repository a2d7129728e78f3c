"""What a container says of the encryption of new objects in it: S3's bucket encryption, kept with the container. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache

import msgspec

from core.errors import Corrupt
from proxy.encryption.envelope import AES256, Method, name_of

ATTRIBUTE = "s3:encryption"


class BucketEncryption(msgspec.Struct, frozen=True, omit_defaults=True):
    """`algorithm` is AES256 or aws:kms; `key_id` as it was written; `blocks_customer_keys`: objects with a customer's key are refused.

    `blocks_none`: it says that nothing is refused, which is so without saying, but who said it looks for it.
    """

    algorithm: str = AES256
    key_id: str = ""
    bucket_key: bool = False
    blocks_customer_keys: bool = False
    blocks_none: bool = False

    @property
    def method(self) -> Method:
        """For a new object."""
        return Method(self.algorithm, name_of(self.key_id), bucket_key=self.bucket_key)


_decode = msgspec.json.Decoder(BucketEncryption).decode


def default_of(attributes: Mapping[str, str]) -> BucketEncryption | None:
    """Of a container's attributes; None when it says nothing. Raises Corrupt."""
    text = attributes.get(ATTRIBUTE)
    return None if text is None else _decoded(text)


@lru_cache(maxsize=1024)
def _decoded(text: str) -> BucketEncryption:
    try:
        return _decode(text)
    except msgspec.MsgspecError:
        raise Corrupt("BadDefault", "a container's encryption cannot be read") from None


def kept(default: BucketEncryption) -> str:
    """The attribute."""
    return msgspec.json.encode(default).decode()
