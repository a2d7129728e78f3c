"""Zipf-distributed key selection, in which a few keys get most requests. Pure.

Rank r (from 1) has weight 1 / r^s. The cumulative weights are computed once, and each draw is one
binary search.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate


class Zipf:
    """A Zipf distribution over ranks 0 to `count` - 1.

    An `exponent` of 0 is uniform, and 1 is the classic Zipf law.
    """

    def __init__(self, count: int, exponent: float = 1.0) -> None:
        if count < 1 or exponent < 0:
            raise ValueError("a Zipf distribution requires count >= 1 and exponent >= 0")
        weights = [float((rank + 1) ** -exponent) for rank in range(count)]
        self._cumulative_weights = list(accumulate(weights))

    def rank(self, chance: float) -> int:
        """Map a uniform random `chance` (0 <= chance < 1) to a rank."""
        return min(
            bisect_right(self._cumulative_weights, chance * self._cumulative_weights[-1]),
            len(self._cumulative_weights) - 1,
        )

    def share(self, rank: int) -> float:
        """Return the probability of a rank."""
        before = self._cumulative_weights[rank - 1] if rank else 0.0
        return (self._cumulative_weights[rank] - before) / self._cumulative_weights[-1]
