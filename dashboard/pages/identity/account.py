"""Account page: the current user's details and password change."""

from __future__ import annotations

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, raise_for_status


async def account(visit: PageRequest, message: str = "") -> Response:
    """Render the account page."""
    return await show(visit, "account.html", 400 if message else 200, message=message)


async def change_password(visit: PageRequest) -> Response:
    """Change the user's password after verifying the old one.

    The change ends all of the user's sessions, so this browser is logged in again immediately.
    """
    session, password = visit.session, visit.field("password")
    if password != visit.field("again"):
        return await account(visit, "The new passwords do not match.")
    reply = await login.set_password(visit, session.user_id, visit.field("old"), password)
    if reply.status == 401:
        return await account(visit, "The current password is incorrect.")
    try:
        raise_for_status("The identity service", reply)
    except Refused as error:
        return await account(visit, error.message)
    new_session = await login.log_in_again(visit, session, password)
    if new_session is None:  # The account requires a second factor.
        return login.redirect(f"{PREFIX}/login", login.set_cookie_header(visit.request, ""))
    return login.redirect(
        f"{PREFIX}/account?changed=1", login.set_cookie_header(visit.request, new_session.token)
    )
