"""Dispatch, access control and security headers for everything under `/console`.

A state-changing request must have this site's `Origin`, including the port. Cookies alone prove
nothing, because all ports of a host share them.

Pages run only the console's own scripts and cannot be framed. Other sites cannot load console
responses as scripts or images, or keep a reference to a console window.
"""

from __future__ import annotations

import logging
import re
from typing import Annotated
from urllib.parse import quote, urlencode

import msgspec

from core.api.app import uuid_text
from core.decoding import DECODE_ERRORS
from core.errors import NotFound, Refused, RingstackError
from core.fair_lock import REQUESTER
from core.http.listener import SAFE_METHODS
from core.http.message import BodyTruncated, Request, Response, with_retry_after
from core.observability.audit import AUDIT, Operation, canonical_path
from core.observability.request_scope import ACTOR, FAILED_ACTOR, LOGIN
from ringstack.dashboard import cookies, login, renewal
from ringstack.dashboard.render import asset, compress, render_anonymous, show
from ringstack.dashboard.request_context import PREFIX, ConsoleContext, PageRequest
from ringstack.dashboard.routes import find_route
from ringstack.dashboard.services import missing_for_page

log = logging.getLogger("ringstack.console")

WITHOUT_PROJECT = (
    "/account",
    "/docs",
    "/group",
    "/project",
    "/user",
)  # Pages that are also available to users without a project.
LOGIN_PATHS = frozenset(
    {"/enter", "/login", "/logout", "/project", "/ticket", renewal.KEEP_ALIVE_PATH}
)
CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data: {0}; "
    "media-src {0}; "
    "connect-src 'self' {0}; form-action 'self' {0}; base-uri 'none'; frame-ancestors 'none'"
)
ORIGIN = re.compile(r"(https?://)(.*?)(:\d+)?")
CSP_HOST = re.compile(r"[A-Za-z0-9.-]+")  # Host names that the CSP grammar can express.


class _TicketRequest(msgspec.Struct):
    """The optional body of a request for a login link. The key becomes a cookie value."""

    renewal_key: Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9._-]{0,1000}\Z")] = ""


class Console:
    """Web console that renders its pages from the cloud's APIs."""

    def __init__(self, console: ConsoleContext) -> None:
        self._console = console

    async def handle(self, request: Request) -> Response:
        """Handle a browser request and add the security headers to the response."""
        REQUESTER.set(request.peer)  # The page and its API calls take turns as the client does.
        context = PageRequest(self._console, request, {})
        request_id = request.context["id"] = f"req-{uuid_text(self._console.env)}"
        try:
            response = await self._dispatch(context)
        except BodyTruncated:
            raise
        except RingstackError as error:
            response = with_retry_after(await self._error_page(context, error))
        except Exception:
            log.exception("%s %s failed (%s)", request.method, request.path, request_id)
            text = f"Internal console error. See the log for request {request_id}.\n".encode()
            response = Response(500, [("Content-Type", "text/plain")], text)
        self._audit(request, response.status)
        # A handler's own cookies, as after a password change, take precedence.
        if context.is_session_renewed and all(name != "Set-Cookie" for name, _ in response.headers):
            response.headers += cookies.store_session(request, context.session)
        response.headers += [
            (
                "Content-Security-Policy",
                CONTENT_SECURITY_POLICY.format(csp_source(context.object_site)),
            ),
            ("x-openstack-request-id", request_id),
            ("X-Content-Type-Options", "nosniff"),
            ("Referrer-Policy", "same-origin"),
            ("Cross-Origin-Resource-Policy", "same-origin"),
            ("Cross-Origin-Opener-Policy", "same-origin"),
        ]
        if not any(name == "Cache-Control" for name, _ in response.headers):
            response.headers.append(("Cache-Control", "no-store"))
        compress(request, response)
        return response

    def _audit(self, request: Request, status: int) -> None:
        """Record a submitted form. The API calls that it made have events of their own.

        Signing the parts of an upload is an object write, which only the access log records.
        """
        path = request.path.removeprefix(PREFIX)
        if request.method not in SAFE_METHODS and not path.endswith("/sign"):
            is_login = path in LOGIN_PATHS
            resource = canonical_path(request.path)
            operation = Operation("console", request.method, resource, is_login=is_login)
            AUDIT.record_request(request, operation, status, self._console.env.wall_us())

    async def _dispatch(self, context: PageRequest) -> Response:
        request = context.request
        path = request.path.removeprefix(PREFIX)
        if path.startswith("/assets/"):
            stamp, _, name = path.removeprefix("/assets/").partition("/")
            asset_response = asset(name, stamp)
            if asset_response is None:
                raise NotFound("NoPage", "File not found.")
            return asset_response
        method = "GET" if request.method == "HEAD" else request.method
        if path == "/ticket" and method == "POST":
            return await self._create_login_link(context)
        if method != "GET" and not login.is_same_origin(request):
            message = f"The request did not come from the console at {request.site}{PREFIX}."
            raise Refused("OtherOrigin", message)
        if path == "/login":
            if method != "POST":
                return _login_page(context)
            await context.read_form(login.FORM_BYTES_MAX)
            return await self._log_in(context)
        if path == "/enter":
            if method == "POST":
                await context.read_form(login.FORM_BYTES_MAX)
            return await self._redeem_ticket(context)
        context.set_session(await login.validate_token(context, cookies.token_of(request)))
        session = context.session
        REQUESTER.set(session.project_id or session.user_id)
        if method == "POST" and not path.endswith("/sign"):
            await context.read_form()
        if path == "/logout" and method == "POST":
            await login.log_out(context, session)
            return login.redirect(f"{PREFIX}/login", *cookies.clear_session(request))
        if path == "/project" and method == "POST":
            new_session = await login.scope_to_project(context, session, context.field("project"))
            if new_session is None:
                return login.redirect(f"{PREFIX}/overview")
            await login.revoke_token(context, session)
            return login.redirect(
                f"{PREFIX}/overview", cookies.store_token(request, new_session.token)
            )
        if path in {"", "/"}:
            return login.redirect(f"{PREFIX}/overview")
        if (context.field("shown_in") or context.query.get("shown_in")) not in {None, session.mark}:
            current_login = (
                f"you are now {session.user_name} in {session.project_name or 'no project'}"
            )
            message = (
                "No changes were made: the page belongs to another session or project, "
                f"and {current_login}."
            )
            raise Refused("OtherProject", message)
        if path == renewal.KEEP_ALIVE_PATH and method == "POST":
            await renewal.renew_if_due(context)
            seconds = str(renewal.seconds_until_due(context)).encode()
            return Response(200, [("Content-Type", "text/plain")], seconds)
        if renewal.is_user_action(request):
            await renewal.renew_if_due(context)
        page, context.path_params = find_route(method, path)
        if not session.project_id and not path.startswith(WITHOUT_PROJECT):
            return await show(context, "no-project.html")
        if kinds := missing_for_page(path, session.missing_services):
            return await show(context, "missing-service.html", 404, kinds=kinds)
        return await page(context)

    async def _log_in(self, context: PageRequest) -> Response:
        session, template_vars = await login.log_in(context)
        if session is None:
            context.request.context[ACTOR] = FAILED_ACTOR
            return _login_page(context, 401, **template_vars)
        context.name_caller(session, LOGIN)
        destination = login.safe_redirect_target(context.field("next"))
        return login.redirect(destination, *cookies.store_session(context.request, session))

    async def _create_login_link(self, context: PageRequest) -> Response:
        """Return a one-time login link for the token in the `X-Auth-Token` header.

        Pages of other sites cannot send that header. The link's session is renewable only if the
        body has the token's renewal key, because a token alone must not extend its own lifetime.
        """
        token = context.request.header("x-auth-token") or ""
        context.set_session(await login.validate_token(context, token))
        session = context.session
        body = await context.request.body.read_all(login.FORM_BYTES_MAX)
        try:
            key = msgspec.json.decode(body or b"{}", type=_TicketRequest).renewal_key
        except DECODE_ERRORS as error:
            raise Refused("BadRequest", f"The request for a link is invalid: {error}") from None
        ticket = self._console.tickets.create(session._replace(renewal_key=key))
        url = f"{context.request.site}{PREFIX}/enter?{urlencode({'ticket': ticket})}"
        return Response(
            200, [("Content-Type", "application/json")], msgspec.json.encode({"url": url})
        )

    async def _redeem_ticket(self, context: PageRequest) -> Response:
        """Redeem a one-time login link after the user confirms.

        The confirmation prevents a link from silently logging the user in to another account.
        """
        is_confirmed = context.request.method == "POST"
        ticket = context.field("ticket") or context.query.get("ticket", "")
        session = await self._console.tickets.redeem(ticket, consume=is_confirmed)
        if session is None:
            context.request.context[ACTOR] = FAILED_ACTOR
            return _login_page(
                context, 401, message="This login link has expired or was already used."
            )
        if not is_confirmed:
            return render_anonymous(context, "redeem-ticket.html", ticket=ticket, session=session)
        context.name_caller(session, LOGIN)
        return login.redirect(
            f"{PREFIX}/overview", *cookies.store_session(context.request, session)
        )

    async def _error_page(self, context: PageRequest, error: RingstackError) -> Response:
        """Render the service's error message, or send a logged-out user to the login page."""
        request = context.request
        if error.code == "LogIn":
            if request.path == f"{PREFIX}/logout":
                return login.redirect(f"{PREFIX}/login", *cookies.clear_session(request))
            if request.method != "GET":
                context.form = {"next": [_referring_page(request)]}
                return _login_page(context, 401, message=error.message, unsent="yes")
            target = f"{request.path}?{request.query}" if request.query else request.path
            destination = "" if request.path == PREFIX else f"?next={quote(target, safe='')}"
            return login.redirect(f"{PREFIX}/login{destination}", *cookies.clear_session(request))
        missing = isinstance(error, NotFound)
        status = 404 if missing else 400 if isinstance(error, Refused) else 503
        if error.code == "OtherProject":
            status = 409
        template_vars = {
            "error": error,
            "missing": missing,
            "answers": getattr(error, "__notes__", ()),
        }
        try:
            return await show(context, "failure.html", status, **template_vars)
        except RingstackError:  # The user is not logged in, or the services are down.
            text = f"{error.message}\n".encode()
            return Response(status, [("Content-Type", "text/plain; charset=utf-8")], text)


def _login_page(context: PageRequest, status: int = 200, **template_vars: str) -> Response:
    """Render the login form, keeping the submitted values except the password."""
    form_values = {name: context.field(name) for name in ("name", "domain")}
    next_path = login.safe_redirect_target(context.field("next") or context.query.get("next", ""))
    variables = {"message": "", "receipt": "", "expired": "", "unsent": "", **template_vars}
    return render_anonymous(
        context, "login.html", status, **form_values, **variables, next=next_path
    )


def csp_source(origin: str) -> str:
    """Return a site as a Content-Security-Policy source expression.

    CSP cannot express an IPv6 address or a name containing "_", so those become any host at the
    same port.
    """
    match = ORIGIN.fullmatch(origin)
    if match is None or CSP_HOST.fullmatch(match[2]):
        return origin
    return f"{match[1]}*{match[3] or ''}"


def _referring_page(request: Request) -> str:
    """Return the path and query of the console page that submitted a form.

    Return "" if the page is unknown, or if no GET route serves it.
    """
    referrer = login.referrer_path(request)
    try:
        find_route("GET", referrer.partition("?")[0].removeprefix(PREFIX))
    except NotFound:
        return ""
    return referrer
