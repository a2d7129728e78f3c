"""Human-readable formatting of durations. Pure."""

from __future__ import annotations


def duration(seconds: float) -> str:
    """Format a number of seconds for display, such as 75 as `1 min 15 s`."""
    rounded = round(seconds)
    days = rounded // 86_400
    if days >= 60:
        return f"{days // 30} months"
    if days >= 2:
        return f"{days} days"
    if rounded < 60:
        return f"{rounded} s"
    if rounded < 3600:
        return f"{rounded // 60} min {rounded % 60} s"
    return f"{rounded // 3600} h {rounded % 3600 // 60} min"
