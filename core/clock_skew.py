"""The comparison of the clocks of a cluster's nodes. Pure."""

from __future__ import annotations

import statistics
from collections.abc import Mapping

from core.duration import duration

# Signatures are valid for 15 minutes, and the clients' clocks need the rest of that tolerance.
SKEW_MAX_S = 300.0
SKEW_NOTICE_S = 5.0  # As in the alert RingstackClockOffset.


def skews_s(clocks_s: Mapping[str, float], arbiter: str = "") -> dict[str, float]:
    """Return by how much each node's clock is ahead of the cloud's time, in seconds.

    The cloud's time is the median clock, if a majority is within `SKEW_MAX_S` of it. Without such
    a majority, the result is empty, because no clock can be blamed.

    Args:
        clocks_s: The clock of each node at the same moment, from any common origin.
        arbiter: The node whose clock defines the time, for a cloud that cannot have a majority.
    """
    if len(clocks_s) < 2:
        return {}
    reference_s = clocks_s.get(arbiter, statistics.median_low(clocks_s.values()))
    skews = {name: clock_s - reference_s for name, clock_s in clocks_s.items()}
    agreeing_count = sum(abs(skew_s) <= SKEW_MAX_S for skew_s in skews.values())
    return skews if arbiter in clocks_s or 2 * agreeing_count > len(skews) else {}


def describe_skew(skew_s: float) -> str:
    """Return a text such as `24 h 0 min ahead`."""
    return f"{duration(abs(skew_s))} {'ahead' if skew_s > 0 else 'behind'}"
