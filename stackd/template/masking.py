"""Secrets taken out of what a stack tells: as they are, and as templates encode them for guests (`Fn::Base64`, parts of MIME). Pure."""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Iterable
from typing import Any

HIDDEN = "******"
# in one line, or in several as in MIME
ENCODED = re.compile(r"[A-Za-z0-9+/_-]{16,}(?:\s{1,2}[A-Za-z0-9+/_-]+)*={0,2}")
DEPTH_MAX = 3  # what is encoded again and again is too long to be of use


class Texts:
    """Secrets that a user chose, looked for one after the other: a pattern of them all may take hours, in which no other thread runs."""

    def __init__(self, texts: Iterable[str]) -> None:
        self._texts = sorted(filter(None, texts), key=len, reverse=True)

    def search(self, text: str) -> bool:
        """Whether one is in a text."""
        return any(one in text for one in self._texts)

    def sub(self, instead: str, text: str) -> str:
        """A text with something in the place of each, the longest first."""
        for one in self._texts:
            text = text.replace(one, instead)
        return text


def masked(value: Any, secret: re.Pattern[str] | Texts) -> Any:
    """A value of JSON with HIDDEN in the place of each match, and of all that is encoded and has one in it."""
    if isinstance(value, str):
        text = secret.sub(HIDDEN, value)
        return ENCODED.sub(lambda found: HIDDEN if _holds(found[0], secret) else found[0], text)
    if isinstance(value, dict):
        return {masked(name, secret): masked(part, secret) for name, part in value.items()}
    return [masked(part, secret) for part in value] if isinstance(value, list | tuple) else value


def _holds(text: str, secret: re.Pattern[str] | Texts, depth: int = 1) -> bool:
    """Whether base64 has a match in it, wherever in the text it begins."""
    compact = "".join(text.split()).rstrip("=").replace("+", "-").replace("/", "_")
    for begin in range(4):
        length = (len(compact) - begin) // 4 * 4
        try:
            decoded = base64.urlsafe_b64decode(compact[begin : begin + length]).decode("latin-1")
        except binascii.Error:
            continue
        if secret.search(decoded):
            return True
        if depth < DEPTH_MAX and any(
            _holds(found[0], secret, depth + 1) for found in ENCODED.finditer(decoded)
        ):
            return True
    return False
