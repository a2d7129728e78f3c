"""Masking of secrets in the data that a stack returns. Pure.

Secrets are found both as plain text and as templates encode them for guests (`Fn::Base64`, MIME
parts).
"""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Iterable, Iterator
from typing import Any

from core.real import sharing_interpreter

HIDDEN = "******"
# Matches base64 on one line, or on several lines as in MIME.
ENCODED = re.compile(r"[A-Za-z0-9+/_-]{16,}(?:\s{1,2}[A-Za-z0-9+/_-]+)*={0,2}")
DEPTH_MAX = 3  # A value encoded more often than this is too long to be useful.
LONG_CHARS = 10_000


class SecretMatcher:
    """Matcher that searches for user-chosen secrets one at a time.

    A single regular expression for all of them could take hours and block every other thread.
    `pattern` matches further secrets, and must not derive from a tenant's input.
    """

    def __init__(self, texts: Iterable[str], pattern: re.Pattern[str] | None = None) -> None:
        self._texts = sorted(dict.fromkeys(filter(None, texts)), key=len, reverse=True)
        self._pattern = pattern

    def search(self, text: str) -> bool:
        """Return True if `text` contains any secret."""
        if self._pattern is not None and self._pattern.search(text):
            return True
        return any(secret in text for secret in self._secrets_for(text))

    def sub(self, replacement: str, text: str) -> str:
        """Replace each secret in `text` with `replacement`, longest secret first."""
        if self._pattern is not None:
            text = self._pattern.sub(replacement, text)
        for secret in self._secrets_for(text):
            text = text.replace(secret, replacement)
        return text

    def _secrets_for(self, text: str) -> Iterable[str]:
        return self._texts if len(text) < LONG_CHARS else self._paced_secrets()

    def _paced_secrets(self) -> Iterator[str]:
        """Yield the secrets, and leave the interpreter to other threads after each slow search."""
        for secret in self._texts:
            with sharing_interpreter():
                yield secret


def masked(value: Any, secret: SecretMatcher) -> Any:
    """Return a JSON value with each secret replaced by HIDDEN.

    Base64 runs that contain a secret are replaced entirely.
    """
    if isinstance(value, str):
        text = secret.sub(HIDDEN, value)
        return ENCODED.sub(
            lambda match: HIDDEN if _encodes_secret(match[0], secret) else match[0], text
        )
    if isinstance(value, dict):
        return {masked(name, secret): masked(part, secret) for name, part in value.items()}
    return [masked(part, secret) for part in value] if isinstance(value, list | tuple) else value


def _encodes_secret(text: str, secret: SecretMatcher, depth: int = 1) -> bool:
    """Return True if base64 `text` contains a secret at any alignment."""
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
            _encodes_secret(match[0], secret, depth + 1) for match in ENCODED.finditer(decoded)
        ):
            return True
    return False
