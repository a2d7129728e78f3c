"""Access rules of application credentials: which requests of which services a token may make. Pure.

A rule names a service type, a method and a path in which `{name}` and `*` stand for one segment and `**` for any
number (OpenStack Identity API, "Application credentials, access rules").
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

WILD = re.compile(r"(\*\*|\*|\{[^{}/]*\})")
STEPS_MAX = 100_000  # characters that are held against rules for one request
# other names of a type of service, as the Service Types Authority lists them; catalogs and rules have either
ALIASES = dict.fromkeys(("volume", "volumev2", "volumev3", "block-store"), "block-storage")


class AccessRule(NamedTuple):
    """One kind of request that is allowed."""

    service: str
    method: str
    path: str


def type_of(service: str) -> str:
    """The type of a service that is named by an alias, or by its own name."""
    return ALIASES.get(service, service)


def permits(rules: Iterable[AccessRule], service: str, method: str, path: str) -> bool:
    """Whether some rule covers a request; a HEAD is covered by rules for HEAD only.

    Whoever wrote the rules and the path, it takes some 30 ms at most: beyond that nothing is covered.
    """
    left = STEPS_MAX
    for rule in rules:
        if type_of(rule.service) != type_of(service) or rule.method != method:
            continue
        pattern = pattern_of(rule.path)
        if not path.startswith(pattern.beginning):
            continue
        left -= len(path)
        if left < 0:
            return False
        if pattern.fits(path):
            return True
    return False


class PathPattern:
    """A rule's path. All states are followed at once, as in `computed.api.regex_filter`: bit n of one says that n atoms have been matched."""

    def __init__(self, text: str) -> None:
        pieces = WILD.split(text)
        self.beginning = pieces[0]
        self._chars: dict[str, int] = {}  # atoms that are this character
        # atoms for any number of characters: of a segment, or of the whole path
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
            elif not self._across & bit >> 1:  # two in a row are one
                self._across |= bit
                bit <<= 1
        self._end = bit

    def fits(self, path: str) -> bool:
        """Whether it is this path, from its beginning to its end."""
        across, repeated = self._across, self._across | self._within
        live = 1 | (across & 1) << 1
        for char in path:
            fitting = across if char == "/" else repeated
            matched = live & (fitting | self._chars.get(char, 0))
            if not matched:
                return False
            live = matched << 1 | matched & repeated
            live |= (live & across) << 1  # which may stand for nothing
        return bool(live & self._end)


@lru_cache(maxsize=4096)
def pattern_of(path: str) -> PathPattern:
    """A rule's path, read once."""
    return PathPattern(path)
