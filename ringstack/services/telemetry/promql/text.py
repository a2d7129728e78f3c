"""Number formatting that matches Prometheus. Pure."""

from __future__ import annotations

import math
from decimal import Decimal

EXACT_INTEGER_MAX = 1 << 53


def format_number(value: float) -> str:
    """Format a number as the shortest round-trip decimal, without an exponent.

    Examples: "0.1", "100000000000000000000", "+Inf", "NaN".
    """
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    if value.is_integer() and abs(value) < EXACT_INTEGER_MAX:
        return f"{value:.0f}"
    text = format(Decimal(repr(value)), "f")
    return text.rstrip("0").rstrip(".") if "." in text else text
