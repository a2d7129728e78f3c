"""Time-based one-time passwords (RFC 6238: HMAC-SHA1, six digits, 30 seconds). Pure."""

from __future__ import annotations

import base64
import binascii
import hmac
from collections.abc import Iterable

STEP_S = 30
DIGITS = 6
PREVIOUS_WINDOWS = 1  # Passcodes are typed by hand, so the previous one is still valid.


def passcode(secret: bytes, counter: int) -> str:
    """Return the passcode for one time window (RFC 4226 section 5.3)."""
    digest = hmac.digest(secret, counter.to_bytes(8, "big"), "sha1")
    offset = digest[-1] & 0x0F
    number = int.from_bytes(digest[offset : offset + 4], "big") & 0x7FFFFFFF
    return f"{number % 10**DIGITS:0{DIGITS}}"


def decode_secret(text: str) -> bytes | None:
    """Decode a base32 secret with any padding, or return None if it is invalid."""
    text = text.strip().replace(" ", "").upper().rstrip("=")
    try:
        return base64.b32decode(text + "=" * (-len(text) % 8))
    except (binascii.Error, ValueError):
        return None


def matching_window(secrets: Iterable[str], code: str, now_s: int) -> int | None:
    """Return the window counter in which `code` matches any secret, or None."""
    now = now_s // STEP_S
    window: int | None = None
    for text in secrets:
        secret = decode_secret(text)
        if secret is None:
            continue
        for counter in range(now - PREVIOUS_WINDOWS, now + 1):
            if counter >= 0 and hmac.compare_digest(
                passcode(secret, counter).encode(), code.encode("utf-8", "replace")
            ):
                window = counter
    return window
