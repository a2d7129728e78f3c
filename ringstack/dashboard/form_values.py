"""Validation of form values. Pure."""

from __future__ import annotations

DIGITS_MAX = 18  # Limit on numeric input, because Python rejects very long integer strings.


def is_number(text: str) -> bool:
    """Return True if a field is a non-negative integer of at most `DIGITS_MAX` digits."""
    return text.isdecimal() and len(text) <= DIGITS_MAX
