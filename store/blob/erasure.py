"""Erasure codecs, which convert a stripe to k+m fragments and back.

Any k fragments reconstruct the stripe. This is the only module that imports pyeclib and zfec. The
codec name is a permanent part of a policy. It is `zfec` (portable) or `isa_l_rs_cauchy` (ISA-L
through pyeclib, ten to twenty times faster).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Protocol

from core.errors import Refused
from ring.policy import Policy
from store.blob.vandermonde import VandermondeCode

ISA_L = "isa_l_rs_cauchy"
ZFEC = "zfec"
HEADER_BYTES = 80  # Size of a liberasurecode fragment header.
CODECS = (ISA_L, ZFEC)


class Codec(Protocol):
    """Interface of an erasure codec."""

    def encode(self, stripe: bytes) -> list[bytes]:
        """Encode a stripe as k+m fragments, of which the first k carry the data."""
        ...

    def decode(self, fragments: Mapping[int, bytes], size: int) -> bytes:
        """Decode a stripe of `size` bytes from any k fragments, keyed by number."""
        ...

    def share(self, size: int) -> tuple[int, int]:
        """Return the offset and length of the stripe data in each data fragment."""
        ...

    def restore(
        self, fragments: Mapping[int, bytes], size: int, missing: Sequence[int]
    ) -> dict[int, bytes]:
        """Rebuild missing fragments from any k others, identical to those of `encode`."""
        ...


class IsalCodec:
    """ISA-L Cauchy Reed-Solomon codec, accessed through liberasurecode.

    Each fragment has an 80-byte header.
    """

    def __init__(self, data: int, parity: int) -> None:
        from pyeclib.ec_iface import ECDriver

        self._driver: Any = ECDriver(k=data, m=parity, ec_type=ISA_L)
        self._data = data

    def encode(self, stripe: bytes) -> list[bytes]:
        """Encode a stripe as fragments with headers."""
        fragments: list[bytes] = self._driver.encode(bytes(stripe))
        return fragments

    def decode(self, fragments: Mapping[int, bytes], size: int) -> bytes:
        """Decode the stripe. The headers also record its length."""
        chosen = [bytes(fragments[number]) for number in sorted(fragments)[: self._data]]
        stripe: bytes = self._driver.decode(chosen)
        return stripe[:size]

    def share(self, size: int) -> tuple[int, int]:
        """Return the offset and length of the data after liberasurecode's header."""
        fragment_size: int = self._driver.get_segment_info(size, size)["fragment_size"]
        return HEADER_BYTES, fragment_size - HEADER_BYTES

    def restore(
        self, fragments: Mapping[int, bytes], size: int, missing: Sequence[int]
    ) -> dict[int, bytes]:
        """Rebuild all missing fragments with one matrix, without decoding the stripe."""
        del size
        chosen = [bytes(fragments[number]) for number in sorted(fragments)[: self._data]]
        # The driver returns fragments in ascending order, regardless of the request.
        numbers = sorted(missing)
        rebuilt: list[bytes] = self._driver.reconstruct(chosen, numbers)
        return dict(zip(numbers, rebuilt, strict=True))


class ZfecCodec:
    """zfec: systematic Reed-Solomon, the stripe zero-padded to k equal shares."""

    def __init__(self, data: int, parity: int) -> None:
        try:
            import zfec

            self._encoder: Any = zfec.Encoder(data, data + parity)
            self._decoder: Any = zfec.Decoder(data, data + parity)
        except ModuleNotFoundError:
            self._encoder = self._decoder = VandermondeCode(data, data + parity)
        self._data = data

    def encode(self, stripe: bytes) -> list[bytes]:
        """Encode a stripe as equal shares, data shares first."""
        _, share = self.share(len(stripe))
        padded = bytes(stripe).ljust(share * self._data, b"\0")
        shares = [padded[start : start + share] for start in range(0, len(padded), share)]
        fragments: list[bytes] = self._encoder.encode(shares)
        return fragments

    def decode(self, fragments: Mapping[int, bytes], size: int) -> bytes:
        """Decode the stripe and remove its padding."""
        numbers = sorted(fragments)[: self._data]
        shares = self._decoder.decode([bytes(fragments[n]) for n in numbers], numbers)
        return b"".join(shares)[:size]

    def share(self, size: int) -> tuple[int, int]:
        """Return offset 0 and the share length, because zfec has no header."""
        return 0, -(-size // self._data) or 1

    def restore(
        self, fragments: Mapping[int, bytes], size: int, missing: Sequence[int]
    ) -> dict[int, bytes]:
        """Rebuild missing fragments by decoding and re-encoding the stripe."""
        encoded = self.encode(self.decode(fragments, size))
        return {number: encoded[number] for number in missing}


@lru_cache(maxsize=64)
def _create_codec(codec: str, data: int, parity: int) -> Codec:
    if codec == ISA_L:
        return IsalCodec(data, parity)
    if codec == ZFEC:
        return ZfecCodec(data, parity)
    raise Refused(
        "UnknownCodec", f"there is no erasure codec {codec!r}; known: {', '.join(CODECS)}"
    )


def codec_of(policy: Policy) -> Codec:
    """Return an erasure-coded policy's codec, or raise Refused("UnknownCodec")."""
    return _create_codec(policy.codec, policy.data, policy.parity)
