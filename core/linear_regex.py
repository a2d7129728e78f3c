"""Compilation of tenants' regular expressions with RE2, at a bounded cost. Pure.

RE2 matches in linear time and without the interpreter lock. It compiles with that lock, however,
and a short pattern can take seconds. The cost is therefore estimated from the text first. The
estimates are measured worst cases.
"""

from __future__ import annotations

import re
from typing import Any

import re2

from core.real import sharing_interpreter

COST_US_MAX = 80_000
COMPILED_BYTES_MAX = 1 << 20
CHAR_US = 4  # A case-insensitive range.
UNICODE_CLASS_US = 700
OPTIONAL_PAIRS_PER_US = 250  # The time is quadratic in the number of optional repetitions.
BOUNDED_REPETITION = re.compile(r"\{0*([0-9]{1,4}),0*([0-9]{1,4})\}")
TOO_COMPLEX = "it is too complex: use fewer characters, repetitions and Unicode classes"


def cost_us(pattern: str) -> int:
    """Return an estimate of the time that compiling a pattern takes, in microseconds."""
    ranges = BOUNDED_REPETITION.findall(pattern)
    optional = pattern.count("?") + sum(abs(int(high) - int(low)) for low, high in ranges)
    classes = pattern.count("\\p") + pattern.count("\\P")
    return (
        len(pattern) * CHAR_US + classes * UNICODE_CLASS_US + optional**2 // OPTIONAL_PAIRS_PER_US
    )


def compile_linear(pattern: str) -> Any:
    """Return the compiled pattern. Raises ValueError with the reason if it is rejected."""
    if cost_us(pattern) > COST_US_MAX:
        raise ValueError(TOO_COMPLEX)
    options = re2.Options()
    options.log_errors, options.max_mem = False, COMPILED_BYTES_MAX
    try:
        with sharing_interpreter():
            return re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0]
        text = reason.decode(errors="replace") if isinstance(reason, bytes) else str(error)
        raise ValueError(text[:100]) from None
