"""Policy patterns with `*` and `?` wildcards and `${key}` variables. Pure.

Both patterns and matched strings come from untrusted clients, so matching never backtracks. Its
time is bounded by the product of both lengths in machine words. A pattern is an ordinary string in
which two otherwise impossible characters represent the wildcards.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

ANY = "\ud800"  # Lone surrogates, which no decoded string contains.
ONE = "\ud801"
RESOLVED_CHARS_MAX = 32_768
_WILDCARDS = str.maketrans({"*": ANY, "?": ONE})
_SURROGATE = re.compile("[\ud800-\udfff]")
_VARIABLE = re.compile(r"\$\{([^{}]*)\}")
_KEY_AND_DEFAULT = re.compile(r"\s*([^\s,']+)\s*(?:,\s*'([^']*)'\s*)?\Z")
_SPECIAL = {"*": "*", "?": "?", "$": "$"}
# Keys whose multiple values are all equivalent.
_EQUIVALENT_VALUE_KEYS = frozenset({"aws:principalaccount", "aws:principalarn"})

Context = Mapping[str, Sequence[str]]


def wildcards(text: str) -> str:
    """Convert a policy string with `*` and `?` into a pattern."""
    return text.translate(_WILDCARDS)


class Variable(NamedTuple):
    """A policy variable, `${key, 'default'}`, with `key` in lower case."""

    key: str
    default: str | None


class Template(NamedTuple):
    """A pattern with unresolved variables."""

    parts: tuple[str | Variable, ...]

    def resolve(self, context: Context) -> str | None:
        """Return the pattern for one request.

        Return None if a variable has no single value or the result is too long.
        """
        if len(self.parts) == 1 and isinstance(self.parts[0], str):
            return self.parts[0]
        filled = [
            part if isinstance(part, str) else _variable_value(part, context) for part in self.parts
        ]
        texts = [text for text in filled if text is not None]
        is_valid = len(texts) == len(filled) and sum(map(len, texts)) <= RESOLVED_CHARS_MAX
        return "".join(texts) if is_valid else None

    @property
    def variables(self) -> list[Variable]:
        """The variables in the template."""
        return [part for part in self.parts if isinstance(part, Variable)]

    @property
    def widest(self) -> str:
        """A pattern that matches every string that this template can match."""
        return "".join(part if isinstance(part, str) else ANY for part in self.parts)


def _variable_value(variable: Variable, context: Context) -> str | None:
    values = context.get(variable.key, ())
    if not values:
        return variable.default
    text = values[0]
    single = len(values) == 1 or variable.key in _EQUIVALENT_VALUE_KEYS
    return text if single and (text.isascii() or not _SURROGATE.search(text)) else None


def parse_template(text: str, *, wild: bool, variables: bool) -> Template:
    """Parse a policy string, optionally with wildcards (`wild`) and `variables`.

    Raises:
        ValueError: A variable is malformed.
    """
    parts: list[str | Variable] = []
    literal = ""
    end = 0
    for match in _VARIABLE.finditer(text) if variables else ():
        literal += _literal(text[end : match.start()], wild=wild)
        end = match.end()
        name = match[1]
        if name in _SPECIAL:
            literal += _SPECIAL[name]
            continue
        variable_match = _KEY_AND_DEFAULT.match(name)
        if variable_match is None:
            raise ValueError(match[0])
        if literal:
            parts.append(literal)
            literal = ""
        parts.append(Variable(variable_match[1].lower(), variable_match[2]))
    literal += _literal(text[end:], wild=wild)
    if variables and "${" in _VARIABLE.sub("", text):
        raise ValueError(text)
    if literal or not parts:
        parts.append(literal)
    return Template(tuple(parts))


def _literal(text: str, *, wild: bool) -> str:
    return wildcards(text) if wild else text


def matches(pattern: str, text: str) -> bool:
    """Return True if the whole string matches the pattern."""
    if ONE in pattern:
        shortest = len(pattern) - pattern.count(ANY)
        return shortest <= len(text) and _accepts(pattern, text)
    first, *others = pattern.split(ANY)
    if not others:
        return first == text
    last = others.pop()
    start, end = len(first), len(text) - len(last)
    if start > end or not text.startswith(first) or not text.endswith(last):
        return False
    for piece in others:
        start = text.find(piece, start, end)
        if start < 0:
            return False
        start += len(piece)
    return True


@lru_cache(maxsize=128)
def _accepts(pattern: str, text: str) -> bool:
    """Match with the automaton.

    The result is cached because matching is slow, and a request for a thousand keys repeats the
    same condition checks.
    """
    return _Automaton.of(pattern).accepts(text)


def can_extend_to_match(pattern: str, prefix: str) -> bool:
    """Return True if a longer string that starts with `prefix` can match."""
    return _Automaton.of(pattern).can_extend_to_match(prefix)


class _Automaton(NamedTuple):
    """A bit-parallel automaton that tracks all partial matches at once.

    Bit n of a state means that the first n pattern characters have matched.
    """

    length: int
    characters: Mapping[str, int]
    anything: int
    loops: int

    @staticmethod
    @lru_cache(maxsize=256)
    def of(pattern: str) -> _Automaton:
        characters: dict[str, int] = {}
        anything = loops = length = 0
        for character in pattern:
            if character == ANY:
                loops |= 1 << length
                continue
            if character == ONE:
                anything |= 1 << length
            else:
                characters[character] = characters.get(character, 0) | 1 << length
            length += 1
        return _Automaton(length, characters, anything, loops)

    def accepts(self, text: str) -> bool:
        """Return True if the whole string matches."""
        return bool(self._read(text) >> self.length & 1)

    def can_extend_to_match(self, prefix: str) -> bool:
        """Return True if a longer string that starts with `prefix` can match."""
        states = self._read(prefix)
        final_state = 1 << self.length
        return bool(states & (final_state - 1)) or bool(states & final_state & self.loops)

    def _read(self, text: str) -> int:
        _, characters, anything, loops = self
        states = 1
        for character in text:
            advancing = states & (characters.get(character, 0) | anything)
            states = advancing << 1 | states & loops
            if not states:
                break
        return states
