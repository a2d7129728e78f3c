"""Account page: the current user's details and password change."""

from __future__ import annotations

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import cookies, login
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, raise_for_status


async def account(context: PageRequest, message: str = "") -> Response:
    """Render the account page."""
    return await show(context, "account.html", 400 if message else 200, message=message)


async def change_password(context: PageRequest) -> Response:
    """Change the user's password after verifying the old one.

    The change ends all of the user's sessions, so this browser is logged in again immediately.
    """
    session, password = context.session, context.field("password")
    if password != context.field("again"):
        return await account(context, "The new passwords do not match.")
    reply = await login.set_password(context, session.user_id, context.field("old"), password)
    if reply.status == 401:
        return await account(context, "The current password is incorrect.")
    try:
        raise_for_status("The identity service", reply)
    except Refused as error:
        return await account(context, error.message)
    new_session = await login.log_in_again(context, session, password)
    if new_session is None:  # The account requires a second factor.
        return login.redirect(f"{PREFIX}/login", *cookies.clear_session(context.request))
    return login.redirect(
        f"{PREFIX}/account?changed=1", *cookies.store_session(context.request, new_session)
    )
