"""What must not be in a log, and is taken out of every line of one. Pure.

Tokens of this cloud are known by how they begin, wherever they stand. Other secrets are known by the name before them: a
parameter of a query (encoded once or not), a key of JSON or of a Python value, a header; and by the paths in which OpenStack's APIs
have tokens. Every part of a pattern begins with a fixed word and is bounded, so that no text is slow.
"""

from __future__ import annotations

import re

HIDDEN = "***"

_OWN = r"(?P<own>rs[a-z]?1\.)[A-Za-z0-9_=-]+"
# of temp_url_sig, X-Amz-Signature, X-Amz-Security-Token, adminPass, client_secret, access_token, …
_NAMES = (
    r"(?:token|passw(?:or)?d|adminpass|passcode|secret|signature|url_sig|auth[_-]key|authorization|cookie)"
    r"[\w.-]{0,40}"
)
_VALUE = r"""(?:b?"(?:[^"\\]|\\.)*"|b?'(?:[^'\\]|\\.)*'|[^\s&"',;)}\]]+)"""
_NAMED = rf"""(?P<named>{_NAMES}(?:["']\s{{0,4}}[:,]\s{{0,4}}|=|%3D)){_VALUE}"""
_HEADER = r"(?P<header>(?:authorization|cookie|-token|-key):\s{0,4})[^\r\n]+"
_PLACED = r"(?P<placed>(?:auth-tokens|compute/console|v2\.0/tokens|auth/tokens)/)(?!OS-)[^/?\s\"']+"
_LOGIN = r"(?P<login>://)[^/\s@:]{0,256}:[^/\s@]{0,256}(?=@)"
_SECRET = re.compile(f"{_OWN}|{_HEADER}|{_NAMED}|{_PLACED}|{_LOGIN}", re.IGNORECASE)
# without any of these there is nothing to find
_MARKS = (
    *("token", "passw", "secret", "signature", "url_sig", "adminpass", "passcode", "auth_key"),
    *("1.", "-key", "authorization", "cookie", "console/", "://"),
)


def redacted(text: str) -> str:
    """The text with `***` in the place of every secret that is known as one."""
    # access lines are many, and nearly all are of plain paths: this costs them half a microsecond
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
    return _SECRET.sub(lambda found: f"{found[found.lastgroup or 0]}{HIDDEN}", text)
