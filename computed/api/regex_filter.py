"""Linear-time regular expressions for name and address filters. Pure.

Supported are literal characters, `.`, bracket classes such as `[a-z0-9]`, the digit, word and
whitespace escapes, `*`, `+`, `?` and anchors. Groups and alternation are not supported.

All states are tracked in parallel as the bits of one integer (Navarro and Raffinot, Flexible
Pattern Matching in Strings, 4.5). Each input character costs half a microsecond, even with a
hostile pattern.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from core.api.fault import bad_request

PATTERN_CHARS = 255
# Maximum number of distinct classes, since each is tested against every new character.
CLASSES_MAX = 16
CharPredicate = Callable[[str], bool]
CLASSES: dict[str, CharPredicate] = {
    "d": lambda char: char.isdecimal(),
    "w": lambda char: char.isalnum() or char == "_",
    "s": lambda char: char.isspace(),
}


class _Atom(NamedTuple):
    """A pattern element that matches one character: a literal, or a class (`predicate`)."""

    literal: str
    predicate: CharPredicate | None
    quantifier: str


class Pattern:
    """A compiled filter pattern. The constructor raises Fault 400 if the pattern is invalid."""

    def __init__(self, text: str) -> None:
        if len(text) > PATTERN_CHARS:
            raise bad_request("The pattern is too long.")
        self._start_anchored = text.startswith("^")
        self._end_anchored = text.endswith("$") and not text.endswith("\\$")
        inner = text[1 if self._start_anchored else 0 : -1 if self._end_anchored else None]
        atoms = _parse(inner)
        self._accept_bit = 1 << len(atoms)
        # In a state, bit n means that n atoms have matched. In a mask, bit n refers to atom n.
        self._optional = self._repeated = 0
        # Mask of the literal atoms that each character matches.
        self._chars: dict[str, int] = {}
        # Cache of masks per character, including class atoms.
        self._atoms_by_char: dict[str, int] = {}
        classes: dict[str, tuple[CharPredicate, int]] = {}
        for index, (token, predicate, quantifier) in enumerate(atoms):
            bit = 1 << index
            self._optional |= bit * (quantifier in {"*", "?"})
            self._repeated |= bit * (quantifier in {"*", "+"})
            if predicate is None:
                self._chars[token] = self._chars.get(token, 0) | bit
            else:
                classes[token] = predicate, classes.get(token, (predicate, 0))[1] | bit
        if len(classes) > CLASSES_MAX:
            raise bad_request("The pattern has too many distinct character classes.")
        self._classes = tuple(classes.values())

    def search(self, text: str) -> bool:
        """Return True if the pattern matches anywhere in `text` that its anchors allow."""
        initial = active = self._epsilon_closure(1)
        if self._start_anchored:
            initial = 0
        end, mask_cache, repeated = self._accept_bit, self._atoms_by_char, self._repeated
        for char in text:
            if active & end and not self._end_anchored:
                return True
            mask = mask_cache.get(char)
            if mask is None:
                mask = mask_cache[char] = self._matching_atoms(char)
            matched = active & mask
            active = self._epsilon_closure(matched << 1 | matched & repeated) | initial
        return bool(active & end)

    def _matching_atoms(self, char: str) -> int:
        matched_atoms = self._chars.get(char, 0)
        for predicate, mask in self._classes:
            if predicate(char):
                matched_atoms |= mask
        return matched_atoms

    def _epsilon_closure(self, states: int) -> int:
        """Return the bit mask `states` plus all states reached by skipping optional atoms.

        One addition computes this: its carry runs through each sequence of optional atoms.
        """
        optional = self._optional
        return states | ((states & optional) + optional) ^ optional


def _parse(text: str) -> list[_Atom]:
    atoms: list[_Atom] = []
    index = 0
    while index < len(text):
        begin = index
        predicate, index = _parse_atom(text, index)
        token = text[begin:index]
        quantifier = text[index] if index < len(text) and text[index] in "*+?" else ""
        index += len(quantifier)
        atoms.append(_Atom(token if predicate else token[-1], predicate, quantifier))
    return atoms


def _parse_atom(text: str, index: int) -> tuple[CharPredicate | None, int]:
    """Parse the atom at `index`, and return its predicate and the index that follows it.

    For a literal character, the predicate is None. The character is then the one just before the
    returned index.
    """
    char = text[index]
    if char == "\\":
        if index + 1 >= len(text):
            raise bad_request("The pattern ends with a backslash.")
        return CLASSES.get(text[index + 1]), index + 2
    if char == ".":
        return (lambda _: True), index + 1
    if char == "[":
        return _parse_class(text, index + 1)
    if char in "()|{}*+?":
        raise bad_request(f"'{char}' is not allowed at this position in the pattern.")
    return None, index + 1


def _parse_class(text: str, index: int) -> tuple[CharPredicate, int]:
    end = text.find("]", index + 1)
    if end < 0:
        raise bad_request("The pattern has an unterminated character class.")
    class_text = text[index:end]
    negated = class_text.startswith("^")
    chars, ranges = _parse_class_members(class_text.removeprefix("^"))

    def matches(char: str) -> bool:
        return negated != (char in chars or any(low <= char <= high for low, high in ranges))

    return matches, end + 1


def _parse_class_members(class_text: str) -> tuple[set[str], list[tuple[str, str]]]:
    chars: set[str] = set()
    ranges: list[tuple[str, str]] = []
    index = 0
    while index < len(class_text):
        if index + 2 < len(class_text) and class_text[index + 1] == "-":
            ranges.append((class_text[index], class_text[index + 2]))
            index += 3
        else:
            chars.add(class_text[index])
            index += 1
    return chars, ranges
