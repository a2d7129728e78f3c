"""Access rules, which restrict the requests that an application credential may make. Pure.

A rule has a service type, a method and a path. In the path, `{name}` and `*` match one segment and
`**` matches any number (OpenStack Identity API, "Application credentials, access rules").
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

WILDCARD = re.compile(r"(\*\*|\*|\{[^{}/]*\})")
STEPS_MAX = 100_000  # Budget of path characters matched against rules per request.
# Service type aliases from the Service Types Authority. Catalogs and rules may use either name.
ALIASES = dict.fromkeys(("volume", "volumev2", "volumev3", "block-store"), "block-storage")


class AccessRule(NamedTuple):
    """One allowed combination of service type, method and path pattern."""

    service: str
    method: str
    path: str


def type_of(service: str) -> str:
    """Return the official service type for an alias or official name."""
    return ALIASES.get(service, service)


def permits(rules: Iterable[AccessRule], service: str, method: str, path: str) -> bool:
    """Return True if any rule allows a request; HEAD requires a rule for HEAD.

    Matching takes at most about 30 ms, even with hostile rules and paths. A request that exceeds
    this budget is denied.
    """
    left = STEPS_MAX
    for rule in rules:
        if type_of(rule.service) != type_of(service) or rule.method != method:
            continue
        pattern = pattern_of(rule.path)
        if not path.startswith(pattern.prefix):
            continue
        left -= len(path)
        if left < 0:
            return False
        if pattern.matches(path):
            return True
    return False


class PathPattern:
    """A compiled path pattern of an access rule.

    The pattern is a sequence of atoms, each a literal character or a wildcard. Matching tracks all
    possible positions at once in a bit mask. Bit n is set if the first n atoms match the input so
    far.
    """

    def __init__(self, text: str) -> None:
        pieces = WILDCARD.split(text)
        self.prefix = pieces[0]
        self._chars: dict[str, int] = {}  # Mask of the literal atoms for each character.
        # Masks of the wildcard atoms that match within one segment and across segments.
        self._within = self._across = 0
        bit = 1
        for number, piece in enumerate(pieces):
            if number % 2 == 0:
                for char in piece:
                    self._chars[char] = self._chars.get(char, 0) | bit
                    bit <<= 1
            elif piece != "**":
                self._within |= bit
                bit <<= 1
            elif not self._across & bit >> 1:  # Consecutive `**` wildcards collapse into one.
                self._across |= bit
                bit <<= 1
        self._end = bit

    def matches(self, path: str) -> bool:
        """Return True if the pattern matches the entire path."""
        across, repeated = self._across, self._across | self._within
        live = 1 | (across & 1) << 1
        for char in path:
            wildcards = across if char == "/" else repeated
            matched = live & (wildcards | self._chars.get(char, 0))
            if not matched:
                return False
            live = matched << 1 | matched & repeated
            live |= (live & across) << 1  # `**` may also match the empty string.
        return bool(live & self._end)


@lru_cache(maxsize=4096)
def pattern_of(path: str) -> PathPattern:
    """Return the compiled pattern for a rule's path, with caching."""
    return PathPattern(path)
