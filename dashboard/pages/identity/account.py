"""The visitor's own page: who they are here, and a new password."""

from __future__ import annotations

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, raise_for_status


async def account(visit: PageRequest, message: str = "") -> Response:
    """The page."""
    return await show(visit, "account.html", 400 if message else 200, message=message)


async def change_password(visit: PageRequest) -> Response:
    """A new password, proven by the old one. It ends every log-in; this browser is logged in again at once."""
    session, password = visit.session, visit.field("password")
    if password != visit.field("again"):
        return await account(visit, "The new password was not written the same way twice.")
    reply = await login.set_password(visit, session.user_id, visit.field("old"), password)
    if reply.status == 401:
        return await account(visit, "That is not your present password.")
    try:
        raise_for_status("The identity service", reply)
    except Refused as error:
        return await account(visit, error.message)
    anew = await login.log_in_again(visit, session, password)
    if anew is None:  # it takes more than a password
        return login.led(f"{PREFIX}/login", login.set_cookie_header(visit.request, ""))
    return login.led(
        f"{PREFIX}/account?changed=1", login.set_cookie_header(visit.request, anew.token)
    )
