r"""Patterns of list filters: the regular expressions that names and addresses are filtered by, in linear time. Pure.

Characters, `.`, classes (`[a-z0-9]`, `\d`, `\w`, `\s`), `*`, `+`, `?` and the anchors; neither groups nor alternatives. All states are
followed at once, as the bits of one number (Navarro and Raffinot, Flexible Pattern Matching in Strings, 4.5), so that a character
costs half a microsecond, whoever wrote the pattern.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from core.api.fault import bad_request

PATTERN_CHARS = 255
CLASSES_MAX = 16  # different ones, each of which is asked about each new character
Fits = Callable[[str], bool]
CLASSES: dict[str, Fits] = {
    "d": lambda char: char.isdecimal(),
    "w": lambda char: char.isalnum() or char == "_",
    "s": lambda char: char.isspace(),
}


class _Atom(NamedTuple):
    """What one character may be: itself, or (`fits`) one of a class that is written so."""

    written: str
    fits: Fits | None
    quantifier: str


class Pattern:
    """A compiled pattern. Raises Fault 400 for one that cannot be read."""

    def __init__(self, text: str) -> None:
        if len(text) > PATTERN_CHARS:
            raise bad_request("The pattern is too long.")
        self._from_start = text.startswith("^")
        self._to_end = text.endswith("$") and not text.endswith("\\$")
        inner = text[1 if self._from_start else 0 : -1 if self._to_end else None]
        atoms = _parse(inner)
        self._end = 1 << len(atoms)
        # bit n of a state: n atoms have been matched; bit n of a mask: it is about atom n
        self._optional = self._repeated = 0
        self._chars: dict[str, int] = {}  # atoms that a character fits
        self._known: dict[str, int] = {}  # the same, with the classes
        classes: dict[str, tuple[Fits, int]] = {}
        for at, (written, fits, quantifier) in enumerate(atoms):
            bit = 1 << at
            self._optional |= bit * (quantifier in {"*", "?"})
            self._repeated |= bit * (quantifier in {"*", "+"})
            if fits is None:
                self._chars[written] = self._chars.get(written, 0) | bit
            else:
                classes[written] = fits, classes.get(written, (fits, 0))[1] | bit
        if len(classes) > CLASSES_MAX:
            raise bad_request("The pattern has too many different classes.")
        self._classes = tuple(classes.values())

    def found_in(self, text: str) -> bool:
        """Whether it matches somewhere in a text (where anchors do not say more)."""
        begin = live = self._reach(1)
        if self._from_start:
            begin = 0
        end, known, repeated = self._end, self._known, self._repeated
        for char in text:
            if live & end and not self._to_end:
                return True
            fitting = known.get(char)
            if fitting is None:
                fitting = known[char] = self._fitting(char)
            matched = live & fitting
            live = self._reach(matched << 1 | matched & repeated) | begin
        return bool(live & end)

    def _fitting(self, char: str) -> int:
        found = self._chars.get(char, 0)
        for fits, mask in self._classes:
            if fits(char):
                found |= mask
        return found

    def _reach(self, states: int) -> int:
        """States with those that need no character more: a sum carries each through the optional atoms that follow it."""
        optional = self._optional
        return states | ((states & optional) + optional) ^ optional


def _parse(text: str) -> list[_Atom]:
    atoms: list[_Atom] = []
    at = 0
    while at < len(text):
        begin = at
        fits, at = _one(text, at)
        written = text[begin:at]
        quantifier = text[at] if at < len(text) and text[at] in "*+?" else ""
        at += len(quantifier)
        atoms.append(_Atom(written if fits else written[-1], fits, quantifier))
    return atoms


def _one(text: str, at: int) -> tuple[Fits | None, int]:
    """What fits there (None: the last character read, and no other), and where the next one begins."""
    char = text[at]
    if char == "\\":
        if at + 1 >= len(text):
            raise bad_request("The pattern ends with a backslash.")
        return CLASSES.get(text[at + 1]), at + 2
    if char == ".":
        return (lambda _: True), at + 1
    if char == "[":
        return _class(text, at + 1)
    if char in "()|{}*+?":
        raise bad_request(f"'{char}' is not allowed there in a pattern.")
    return None, at + 1


def _class(text: str, at: int) -> tuple[Fits, int]:
    end = text.find("]", at + 1)
    if end < 0:
        raise bad_request("A class of the pattern does not end.")
    inside = text[at:end]
    negated = inside.startswith("^")
    chars, ranges = _members(inside.removeprefix("^"))

    def fits(char: str) -> bool:
        return negated != (char in chars or any(low <= char <= high for low, high in ranges))

    return fits, end + 1


def _members(inside: str) -> tuple[set[str], list[tuple[str, str]]]:
    chars: set[str] = set()
    ranges: list[tuple[str, str]] = []
    at = 0
    while at < len(inside):
        if at + 2 < len(inside) and inside[at + 1] == "-":
            ranges.append((inside[at], inside[at + 2]))
            at += 3
        else:
            chars.add(inside[at])
            at += 1
    return chars, ranges
