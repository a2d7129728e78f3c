"""Redaction of secrets from log lines. Pure.

This cloud's tokens are recognized anywhere by their prefix. Other secrets are recognized by the
name before them: a query parameter (plain or percent-encoded once), a JSON or Python key, or a
header. Tokens in known OpenStack API paths are also redacted.

Every alternative of the pattern starts with a fixed word and is bounded, so no input makes matching
slow.
"""

from __future__ import annotations

import re

HIDDEN = "***"

_PREFIXED = r"(?P<own>rs[a-z]?1\.)[A-Za-z0-9_=-]+"
# Matches temp_url_sig, X-Amz-Signature, X-Amz-Security-Token, adminPass, client_secret,
# access_token and others.
_NAMES = (
    "(?:token|passw(?:or)?d|adminpass|passcode|secret|signature"
    "|url_sig|auth[_-]key|authorization|cookie)[\\w.-]{0,40}"
)
_VALUE = r"""(?:b?"(?:[^"\\]|\\.)*"|b?'(?:[^'\\]|\\.)*'|[^\s&"',;)}\]]+)"""
_NAMED = rf"""(?P<named>{_NAMES}(?:["']\s{{0,4}}[:,]\s{{0,4}}|=|%3D)){_VALUE}"""
_HEADER = r"(?P<header>(?:authorization|cookie|-token|-key):\s{0,4})[^\r\n]+"
_IN_PATH = (
    r"(?P<placed>(?:auth-tokens|compute/console|v2\.0/tokens|auth/tokens)/)(?!OS-)[^/?\s\"']+"
)
_LOGIN = r"(?P<login>://)[^/\s@:]{0,256}:[^/\s@]{0,256}(?=@)"
_SECRET = re.compile(f"{_PREFIXED}|{_HEADER}|{_NAMED}|{_IN_PATH}|{_LOGIN}", re.IGNORECASE)
# A text without any of these substrings cannot match.
_MARKS = (
    *("token", "passw", "secret", "signature", "url_sig", "adminpass", "passcode", "auth_key"),
    *("1.", "-key", "authorization", "cookie", "console/", "://"),
)


def redacted(text: str) -> str:
    """Return the text with every recognized secret replaced by `***`."""
    # Fast path for the many access lines with plain paths, which costs half a microsecond.
    if not (
        "=" in text
        or ":" in text
        or "1." in text
        or "%3" in text
        or "'" in text
        or "kens/" in text
        or "sole/" in text
    ):
        return text
    lowered = text.lower()
    if not any(mark in lowered for mark in _MARKS):
        return text
    return _SECRET.sub(lambda match: f"{match[match.lastgroup or 0]}{HIDDEN}", text)
