"""Linear-time matching of parameter values against untrusted patterns. Pure.

RE2 guarantees linear time but has no lookahead. Leading lookaheads, which are common in password
patterns, are each matched as a separate pattern.
"""

from __future__ import annotations

import re
from typing import Any

from core.linear_regex import compile_linear
from ringstack.services.orchestration.fault import TemplateFault

LOOKAHEAD_PREFIXES = ("?=", "?!")
# Length limit for a pattern with lookahead, which is scanned several times.
LOOKAHEAD_CHARS_MAX = 500
# An escape, a character class (even without its end, for linear time) or one character.
TOKEN = re.compile(r"\\.|\[\^?\]?(?:\\.|[^]\\])*\]?|.", re.DOTALL)
ESCAPE = re.compile(r"\\(?:u([0-9a-fA-F]{4})|.)", re.DOTALL)
DEPTH_MAX = 5  # Maximum nesting of groups around a lookahead.
QUANTIFIERS = ("*", "+", "?", "{")


def matches_pattern(pattern: str, text: str, path: str) -> bool:
    """Return True if all of `text` matches `pattern`.

    Raises:
        TemplateFault: The pattern is invalid or unsupported.
    """
    if (
        not any(f"({prefix}" in pattern for prefix in LOOKAHEAD_PREFIXES)
        or len(pattern) > LOOKAHEAD_CHARS_MAX
    ):
        return _compiled(pattern, path).fullmatch(text) is not None
    for alternative in _alternatives(_without_optional_lookaheads(pattern)):
        is_satisfied, rest = _match_lookaheads(alternative, text, path)
        if _compiled(rest, path).fullmatch(text) is not None and is_satisfied:
            return True
    return False


def _escaped(match: re.Match[str]) -> str:
    """Translate a Python escape sequence to RE2 syntax."""
    return f"\\x{{{match[1]}}}" if match[1] else match[0].replace("Z", "z")


def _compiled(pattern: str, path: str) -> Any:
    try:
        return compile_linear(ESCAPE.sub(_escaped, pattern))
    except ValueError as error:
        text = f"the pattern {pattern[:80]} is invalid or unsupported: {error}"
        raise TemplateFault(text, path) from None


def _match_lookaheads(pattern: str, text: str, path: str, depth: int = 0) -> tuple[bool, str]:
    """Return whether all leading lookaheads match, and the rest of the pattern."""
    is_satisfied = True
    while (pattern := pattern.removeprefix("^")).startswith("("):
        inner, rest = _split_group(pattern)
        if rest.startswith(QUANTIFIERS) or depth == DEPTH_MAX:
            break
        if inner.startswith(LOOKAHEAD_PREFIXES):
            is_match = _compiled(inner[2:], path).match(text) is not None
            is_satisfied &= is_match == inner.startswith("?=")
        elif any(f"({prefix}" in inner for prefix in LOOKAHEAD_PREFIXES):
            choices = _alternatives(inner.removeprefix("?:"))
            results = [_match_lookaheads(choice, text, path, depth + 1) for choice in choices]
            if any(remainder for _, remainder in results):  # The group also consumes text.
                break
            is_satisfied &= any(matched for matched, _ in results)
        else:
            break
        pattern = rest
    return is_satisfied, pattern


def _split_group(pattern: str) -> tuple[str, str]:
    """Split a pattern into the contents of its leading group and the remainder."""
    depth = 0
    for token in TOKEN.finditer(pattern):
        depth += {"(": 1, ")": -1}.get(token[0], 0)
        if not depth:
            return pattern[1 : token.start()], pattern[token.end() :]
    return pattern[1:], ""


def _alternatives(pattern: str) -> list[str]:
    """Split a pattern into its top-level alternatives."""
    alternatives, depth = [""], 0
    for token in TOKEN.finditer(pattern):
        depth += {"(": 1, ")": -1}.get(token[0], 0)
        if token[0] == "|" and not depth:
            alternatives.append("")
        else:
            alternatives[-1] += token[0]
    return alternatives


def _without_optional_lookaheads(pattern: str) -> str:
    """Remove lookaheads that may match zero times, because they have no effect."""
    position = 0
    while (position := pattern.find("(?=", position)) >= 0:
        _, rest = _split_group(pattern[position:])
        if rest.startswith(("*", "?")):
            pattern = pattern[:position] + rest[1:]
        else:
            position += 1
    return pattern
