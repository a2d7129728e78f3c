"""Numerically stable sums, means and variances. Pure.

Prometheus uses Kahan summation, an incremental mean and Welford's algorithm. These are sequential,
so this module reaches the same accuracy with vectorized operations: it accumulates in extended
precision, which also cannot overflow, and recomputes a sum exactly if its terms cancel.
"""

from __future__ import annotations

import math
from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from ringstack.services.telemetry.promql.vector import Floats

Extended = NDArray[np.longdouble]

# Extended precision has 11 more bits than a double. Cancellation beyond 2**10 uses them up.
CANCELLATION_MAX = 1024
# Scaling by a power of two is exact and keeps the partial sums of `math.fsum` finite.
OVERFLOW_SCALE = 2.0**64


def corrected_sums(
    sums: Extended, magnitudes: Extended, terms_of: Callable[[int], Floats]
) -> Extended:
    """Return a copy of `sums` in which the imprecise entries are recomputed exactly.

    A sum is imprecise if its positive and negative terms nearly cancel each other.

    Args:
        sums: One sum per query step.
        magnitudes: The sum of the absolute values of the same terms.
        terms_of: Returns the terms of the sum at an index.
    """
    inexact = np.isfinite(magnitudes) & (magnitudes > np.abs(sums) * CANCELLATION_MAX)
    result = sums.copy()
    for index in np.flatnonzero(inexact):
        scale = OVERFLOW_SCALE if magnitudes[index] > np.finfo(np.float64).max else 1.0
        exact = math.fsum((terms_of(int(index)) / scale).tolist())
        result[index] = np.longdouble(exact) * scale
    return result


def to_doubles(values: Extended) -> Floats:
    """Round to double precision. Values beyond its range become infinite."""
    with np.errstate(over="ignore"):
        return values.astype(np.float64)
