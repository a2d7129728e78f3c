"""The erasure code of zfec in plain Python, for systems on which zfec has no wheel. Pure.

The fragments are identical to zfec's, so nodes with and without the library can share a policy.

Share `n` is the value of a polynomial over GF(2^8) at the point `POINTS[n]`. Any k shares determine
the polynomial, so encoding and decoding are both a Lagrange interpolation. See Rizzo, "Effective
erasure codes for reliable computer communication protocols" (1997).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import accumulate

MODULUS = 0x11D  # x^8 + x^4 + x^3 + x^2 + 1
ORDER = 255  # The number of nonzero elements.
POWERS = list(accumulate(range(ORDER - 1), lambda x, _: x << 1 ^ MODULUS * (x >> 7), initial=1))
LOGARITHMS = {value: exponent for exponent, value in enumerate(POWERS)}
POINTS = (0, *POWERS)


@cache
def _products(exponent: int) -> bytes:
    """Return the table with which `bytes.translate` multiplies by `POWERS[exponent]`."""
    return bytes(x and POWERS[(LOGARITHMS[x] + exponent) % ORDER] for x in range(256))


def _interpolate(shares: Sequence[bytes], numbers: Sequence[int], target: int) -> bytes:
    if target in numbers:
        return shares[numbers.index(target)]
    total = 0
    for number, share in zip(numbers, shares, strict=True):
        exponent = sum(
            LOGARITHMS[POINTS[target] ^ POINTS[other]] - LOGARITHMS[POINTS[number] ^ POINTS[other]]
            for other in numbers
            if other != number
        )
        total ^= int.from_bytes(share.translate(_products(exponent % ORDER)))
    return total.to_bytes(len(shares[0]))


class VandermondeCode:
    """A code with `total` shares, of which the first `data` shares hold the data."""

    def __init__(self, data: int, total: int) -> None:
        self._data, self._all = range(data), range(total)

    def encode(self, shares: Sequence[bytes]) -> list[bytes]:
        """Return all shares, given data shares of equal length."""
        return [_interpolate(shares, self._data, target) for target in self._all]

    def decode(self, shares: Sequence[bytes], numbers: Sequence[int]) -> list[bytes]:
        """Return the data shares. Raise ValueError unless given `data` shares of one length."""
        if len(set(numbers)) != len(self._data) or len(set(map(len, shares))) != 1:
            raise ValueError(f"decoding needs {len(self._data)} distinct shares of equal length")
        return [_interpolate(shares, numbers, target) for target in self._data]
