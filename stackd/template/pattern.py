"""Patterns that a parameter's text is to fit: followed in linear time, whoever wrote them. Pure.

RE2, which does so, has no looking ahead. Where a pattern does that at its beginning, as those for passwords do, each thing that it looks for is a
pattern of its own.
"""

from __future__ import annotations

import re
from typing import Any

import re2

from stackd.fault import TemplateFault

COMPILED_BYTES_MAX = 1 << 20
AHEAD = ("?=", "?!")
AHEAD_CHARS_MAX = 500  # of a pattern that looks ahead: it is read several times
PIECE = re.compile(r"\\.|\[\^?\]?(?:\\.|[^]\\])*\]|.", re.DOTALL)  # an escape, a class, a character
ESCAPE = re.compile(r"\\(?:u([0-9a-fA-F]{4})|.)", re.DOTALL)
DEPTH_MAX = 5  # of brackets around what is looked for
REPEATS = ("*", "+", "?", "{")


def fits(pattern: str, text: str, place: str) -> bool:
    """Whether a whole text is as a pattern says. Raises TemplateFault for what cannot be followed."""
    if not any(f"({one}" in pattern for one in AHEAD) or len(pattern) > AHEAD_CHARS_MAX:
        return _compiled(pattern, place).fullmatch(text) is not None
    for one in _alternatives(_without_idle(pattern)):
        holds, rest = _looked(one, text, place)
        if _compiled(rest, place).fullmatch(text) is not None and holds:
            return True
    return False


def _escaped(found: re.Match[str]) -> str:
    """One of Python's escapes as RE2 has it."""
    return f"\\x{{{found[1]}}}" if found[1] else found[0].replace("Z", "z")


def _compiled(pattern: str, place: str) -> Any:
    options = re2.Options()
    options.log_errors, options.max_mem = False, COMPILED_BYTES_MAX
    try:
        return re2.compile(ESCAPE.sub(_escaped, pattern), options)
    except re2.error as error:
        told = error.args[0].decode() if isinstance(error.args[0], bytes) else str(error)
        text = f"the pattern {pattern[:80]} cannot be followed: {told[:100]}"
        raise TemplateFault(text, place) from None


def _looked(pattern: str, text: str, place: str, depth: int = 0) -> tuple[bool, str]:
    """Whether all that a pattern looks ahead for at its beginning is there, and the rest of the pattern."""
    holds = True
    while (pattern := pattern.removeprefix("^")).startswith("("):
        inner, rest = _group(pattern)
        if rest.startswith(REPEATS) or depth == DEPTH_MAX:
            break
        if inner.startswith(AHEAD):
            is_there = _compiled(inner[2:], place).match(text) is not None
            holds &= is_there == inner.startswith("?=")
        elif any(f"({one}" in inner for one in AHEAD):
            choices = _alternatives(inner.removeprefix("?:"))
            several = [_looked(one, text, place, depth + 1) for one in choices]
            if any(left for _, left in several):  # it reads some of the text as well
                break
            holds &= any(held for held, _ in several)
        else:
            break
        pattern = rest
    return holds, pattern


def _group(pattern: str) -> tuple[str, str]:
    """What is in the brackets that a pattern begins with, and what follows them."""
    depth = 0
    for one in PIECE.finditer(pattern):
        depth += {"(": 1, ")": -1}.get(one[0], 0)
        if not depth:
            return pattern[1 : one.start()], pattern[one.end() :]
    return pattern[1:], ""


def _alternatives(pattern: str) -> list[str]:
    """What a pattern lets one choose from."""
    found, depth = [""], 0
    for one in PIECE.finditer(pattern):
        depth += {"(": 1, ")": -1}.get(one[0], 0)
        if one[0] == "|" and not depth:
            found.append("")
        else:
            found[-1] += one[0]
    return found


def _without_idle(pattern: str) -> str:
    """Without looking ahead for what may be there no times at all: that says nothing."""
    at = 0
    while (at := pattern.find("(?=", at)) >= 0:
        _, rest = _group(pattern[at:])
        if rest.startswith(("*", "?")):
            pattern = pattern[:at] + rest[1:]
        else:
            at += 1
    return pattern
