"""The session cookies: one for the token and one for its renewal key.

All ports of a host share cookies, and the object store serves tenant content on another port.
Duplicate cookies are therefore treated as no cookie.
"""

from __future__ import annotations

from core.http.message import Request
from ringstack.dashboard.request_context import PREFIX
from ringstack.dashboard.session import Session

REFRESH_COOKIE = "ringstack-refresh"  # Set by console.js for the moment of an automatic reload.
Header = tuple[str, str]


def cookie_name_for(site: str, kind: str = "token") -> str:
    """Return the name of the "token" or "renewal" cookie, with the site's scheme and port.

    With a shared name, two clouds on different ports of one host would log each other out. Browsers
    also do not let an HTTP page replace a cookie set over HTTPS.
    """
    port = site.rpartition(":")[2]
    return f"ringstack-{kind}-{site.partition(':')[0]}{port if port.isdecimal() else ''}"


def _values(request: Request, cookie_name: str) -> list[str]:
    pairs = [part.strip().partition("=") for part in (request.header("cookie") or "").split(";")]
    return [value for name, _, value in pairs if name == cookie_name]


def _single_value(request: Request, kind: str) -> str:
    values = _values(request, cookie_name_for(request.site, kind))
    return values[0] if len(values) == 1 else ""


def token_of(request: Request) -> str:
    """Return the session's token, or "" unless exactly one is present."""
    return _single_value(request, "token")


def renewal_key_of(request: Request) -> str:
    """Return the session's renewal key, or "" unless exactly one is present."""
    return _single_value(request, "renewal")


def is_refresh(request: Request) -> bool:
    """Return True if a page's script marked the request as an automatic reload."""
    return bool(_values(request, REFRESH_COOKIE))


def _set_cookie(request: Request, kind: str, value: str) -> Header:
    attributes = [
        f"{cookie_name_for(request.site, kind)}={value}",
        f"Path={PREFIX}",
        "HttpOnly",
        "SameSite=Lax",
    ]
    if request.scheme == "https":
        attributes.append("Secure")
    if not value:
        attributes.append("Max-Age=0")
    return "Set-Cookie", "; ".join(attributes)


def store_token(request: Request, token: str) -> Header:
    """Return the header that replaces the token and leaves the renewal key unchanged."""
    return _set_cookie(request, "token", token)


def store_session(request: Request, session: Session) -> list[Header]:
    """Return the headers that store the token and renewal key of a new or renewed session."""
    return [
        _set_cookie(request, "renewal", session.renewal_key),
        store_token(request, session.token),
    ]


def clear_session(request: Request) -> list[Header]:
    """Return the headers that clear the session cookies.

    Several token cookies mean that another application set one for this path or a parent path.
    All of them are cleared, or the user could never log in again.
    """
    headers = [_set_cookie(request, "renewal", "")]
    cookie_name = cookie_name_for(request.site)
    if len(_values(request, cookie_name)) < 2:
        return [*headers, store_token(request, "")]
    parts = request.path.split("/")
    parent_paths = ["/".join(parts[:end]) for end in range(1, len(parts) + 1)]
    host = request.site.partition("://")[2].partition(":")[0]
    return headers + [
        ("Set-Cookie", f"{cookie_name}=; Path={path}; Max-Age=0{domain}")
        for path in (*parent_paths[1:], *(f"{path}/" for path in parent_paths))
        for domain in ("", f"; Domain={host}")
    ]
