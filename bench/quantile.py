"""Nearest-rank percentiles of measured latencies. Pure.

A percentile is the smallest measured value that at least that share of the values does not exceed.
It is therefore always an observed value, and p100 is the slowest.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence


def quantile(ordered: Sequence[float], share: float) -> float:
    """Return the quantile at `share` (0 to 1) of sorted values, or 0 if empty."""
    if not ordered:
        return 0.0
    if not 0 <= share <= 1:
        raise ValueError("share must be between 0 and 1")
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


def percentiles_ms(seconds: Iterable[float]) -> tuple[float, float]:
    """Return p50 and p99 in milliseconds, given latencies in seconds."""
    ordered = sorted(seconds)
    return quantile(ordered, 0.50) * 1000, quantile(ordered, 0.99) * 1000
