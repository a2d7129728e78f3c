"""Random secrets that are safe to paste into command lines."""

from __future__ import annotations

import base64
from collections.abc import Callable


def random_secret(random_bytes: Callable[[int], bytes], size: int) -> str:
    """Return a URL-safe Base64 secret of `size` random bytes.

    It never starts with a dash, which would be parsed as an option after `--os-password`.
    """
    while (encoded := base64.urlsafe_b64encode(random_bytes(size))).startswith(b"-"):
        pass
    return encoded.decode().rstrip("=")
