"""Renewal of the session's token while the console is in use.

Following a link or submitting a form counts as use. `assets/console.js` reports typing and uploads
to `KEEP_ALIVE_PATH`. A page that refreshes itself does not count.
"""

from __future__ import annotations

from core.auth import renewal_key
from core.http.message import Request
from ringstack.dashboard import cookies, login
from ringstack.dashboard.request_context import PageRequest

KEEP_ALIVE_PATH = "/keep-alive"
# A token lasts an hour, so a session in use is renewed every five minutes.
RENEW_BELOW_US = 55 * 60_000_000


def is_user_action(request: Request) -> bool:
    """Return True if the user followed a link on a console page or submitted a form."""
    if "text/html" not in (request.header("accept") or ""):  # Scripts accept `*/*`.
        return False
    if request.method != "GET":
        return request.method == "POST"
    target = f"{request.path}?{request.query}" if request.query else request.path
    # A `<meta>` refresh names its own page as the referrer. A script's reload may not.
    return login.referrer_path(request) not in {"", target} and not cookies.is_refresh(request)


def seconds_until_due(context: PageRequest) -> int:
    """Return the time until use renews the session, which is 0 if a renewal is due."""
    due_us = context.session.expires_us - RENEW_BELOW_US
    return max(0, -((context.console.env.wall_us() - due_us) // 1_000_000))


async def renew_if_due(context: PageRequest) -> None:
    """Replace the session's token with a newer one, and set `context.is_session_renewed`.

    The old token stays valid until it expires, because other tabs and running requests still use
    it. If the identity service rejects the renewal, the session ends with its token.
    """
    session, key = context.session, cookies.renewal_key_of(context.request)
    if not key or seconds_until_due(context):
        return
    identity = {"methods": ["renewal"], "renewal": {"id": session.token, "key": key}}
    scope = {"project": {"id": session.project_id}} if session.project_id else "unscoped"
    body = {"auth": {"identity": identity, "scope": scope}}
    reply = await context.call_api("POST", login.TOKENS, body)
    if reply.status != 201:
        return
    renewed = login.session_of(reply)
    # At the absolute limit, the key is dropped so that later requests do not retry.
    is_extended = renewed.expires_us > session.expires_us
    key = reply.headers[renewal_key.HEADER] if is_extended else ""
    context.set_session(renewed._replace(renewal_key=key))
    context.is_session_renewed = True
