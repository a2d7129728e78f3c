"""Formatting of chart values with their units. Pure."""

from __future__ import annotations

BYTE_UNITS = ("B", "KB", "MB", "GB", "TB", "PB")


def number(value: float) -> str:
    """Format a number with up to three significant figures: "0.25", "12.5", "1,234"."""
    return f"{value:,.0f}" if abs(value) >= 99.95 else f"{round(value, 3):.3g}"


def count(value: float) -> str:
    """Format a whole number: "1,234"."""
    return f"{value:,.0f}"


def percent(value: float) -> str:
    """Format a percentage: "12.5 %"."""
    return f"{number(round(value, 1))} %"


def byte_size(value: float) -> str:
    """Format bytes in decimal units: "2.1 KB"."""
    value, step = round(value), 0
    while abs(value) >= 999.5 and step < len(BYTE_UNITS) - 1:
        value, step = value / 1000, step + 1
    return f"{number(value)} {BYTE_UNITS[step]}"


def byte_rate(value: float) -> str:
    """Format bytes per second: "2.1 KB/s"."""
    return f"{byte_size(value)}/s"


def per_minute(value: float) -> str:
    """Format events per minute: "12.5/min"."""
    return f"{number(round(value, 1 if value >= 1 else 2))}/min"


def seconds(value: float) -> str:
    """Format a duration in seconds: "4.2 ms", "1.5 s"."""
    return f"{number(value)} s" if value >= 0.9995 else f"{number(round(1000 * value, 1))} ms"
