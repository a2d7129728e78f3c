"""Masking of the secrets in this cloud's own bearer URLs, for callers that may only read. Pure."""

from __future__ import annotations

import re

HIDDEN = "******"
# The token of a stack's signal URL, and the signature of a queue's signed URL.
_SECRET = re.compile(r"rsw1\.[\w=-]+|(?<=[?&]signature=)[\w%=+-]+")


def mask_url_secrets(text: str) -> str:
    """Return `text` with the secret of each signal URL and signed queue URL replaced."""
    return _SECRET.sub(HIDDEN, text)
