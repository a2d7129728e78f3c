"""Secrets that people paste into command lines."""

from __future__ import annotations

import base64
from collections.abc import Callable


def secret_word(random_bytes: Callable[[int], bytes], size: int) -> str:
    """Of so many random bytes. It never begins with a dash: after `--os-password` that would be taken for an option."""
    while (found := base64.urlsafe_b64encode(random_bytes(size))).startswith(b"-"):
        pass
    return found.decode().rstrip("=")
