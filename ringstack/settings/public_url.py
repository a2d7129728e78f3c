"""The syntax of the `public_url` and `public_object_url` settings. Pure."""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from core.errors import Refused

HOST = re.compile("[a-z0-9.:_-]+")
DEFAULT_PORTS = {"http": 80, "https": 443}


def normalize_url(url: str) -> str:
    """Normalize a public URL to SCHEME://HOST[:PORT], omitting the default port.

    An empty string is returned unchanged.

    Raises:
        Refused: The URL does not have this form.
    """
    if not url:
        return ""
    try:
        parts = urlsplit(url)
        host = (parts.hostname or "").encode("idna").decode()
        is_valid = parts.scheme in DEFAULT_PORTS and HOST.fullmatch(host) and parts.port != 0
    except ValueError:
        is_valid = None
    if not is_valid or parts.path not in {"", "/"} or parts.query or parts.fragment or "@" in url:
        raise Refused(
            "BadAddress", f"{url[:200]!r} is not an address like https://cloud.example.org:5000"
        )
    port = "" if parts.port in {None, DEFAULT_PORTS[parts.scheme]} else f":{parts.port}"
    return f"{parts.scheme}://{f'[{host}]' if ':' in host else host}{port}"
