"""Routing, access control and security headers for everything under `/console`.

A state-changing request must have this site's `Origin`, including the port. Cookies alone prove
nothing, because all ports of a host share them.

Pages run only the console's own scripts and cannot be framed. Other sites cannot load console
responses as scripts or images, or keep a reference to a console window.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable
from urllib.parse import quote, unquote, urlencode

import msgspec

from core.api.app import uuid_text
from core.errors import NotFound, Refused, RingstackError
from core.http.listener import SAFE_METHODS
from core.http.message import BodyTruncated, Request, Response
from core.observability.audit import AUDIT, Operation, canonical_path
from core.observability.request_scope import ACTOR, FAILED_ACTOR, LOGIN
from dashboard import login, overview
from dashboard.pages.admin import nodes, requests, ring, why
from dashboard.pages.compute import images, servers, stacks
from dashboard.pages.identity import account, keys, project_members, projects, providers, users
from dashboard.pages.network import floating_ips, networks, routers, security_groups
from dashboard.pages.storage import (
    backups,
    bucket_access,
    buckets,
    lifecycle,
    protection,
    versions,
    volumes,
    websites,
)
from dashboard.pages.telemetry import alarms, measurements, usage
from dashboard.render import asset, compress, render_anonymous, show
from dashboard.request_context import PREFIX, ConsoleContext, PageRequest
from dashboard.services import missing_for_page

log = logging.getLogger("ringstack.console")

PageHandler = Callable[[PageRequest], Awaitable[Response]]
PAGES: dict[tuple[str, str], PageHandler] = {
    ("GET", "/overview"): overview.overview,
    ("GET", "/ring"): ring.ring,
    ("GET", "/ring/change"): ring.change,
    ("POST", "/ring/devices"): ring.add_device,
    ("POST", "/ring/device/{device}/{action}"): ring.change_device,
    ("POST", "/ring/{action}"): ring.ring_action,
    ("GET", "/nodes"): nodes.nodes,
    ("GET", "/request"): requests.request,
    ("GET", "/why"): why.explain_placement,
    ("GET", "/buckets"): buckets.buckets,
    ("POST", "/buckets"): buckets.create_bucket,
    ("GET", "/bucket/{bucket}"): buckets.bucket,
    ("POST", "/bucket/{bucket}/end"): buckets.delete_bucket,
    ("GET", "/bucket/{bucket}/object"): buckets.object_detail,
    ("GET", "/bucket/{bucket}/download"): buckets.download,
    ("POST", "/bucket/{bucket}/share"): buckets.share,
    ("POST", "/bucket/{bucket}/delete"): buckets.delete,
    ("POST", "/bucket/{bucket}/sign"): buckets.sign,
    ("GET", "/bucket/{bucket}/versions"): versions.versions,
    ("POST", "/bucket/{bucket}/versions/{action}"): versions.change,
    ("GET", "/bucket/{bucket}/version"): versions.version,
    ("POST", "/bucket/{bucket}/version/{action}"): versions.act,
    ("GET", "/bucket/{bucket}/access"): bucket_access.bucket_access,
    ("POST", "/bucket/{bucket}/access/{action}"): bucket_access.change,
    ("GET", "/bucket/{bucket}/lifecycle"): lifecycle.lifecycle,
    ("POST", "/bucket/{bucket}/lifecycle/{action}"): lifecycle.change,
    ("GET", "/bucket/{bucket}/protection"): protection.protection,
    ("POST", "/bucket/{bucket}/protection/{action}"): protection.change,
    ("GET", "/bucket/{bucket}/measurements"): measurements.bucket,
    ("GET", "/bucket/{bucket}/website"): websites.website,
    ("POST", "/bucket/{bucket}/website/{action}"): websites.change,
    ("GET", "/keys"): keys.keys,
    ("POST", "/keys"): keys.create_key,
    ("POST", "/keys/delete"): keys.delete_key,
    ("POST", "/credentials"): keys.create_credential,
    ("POST", "/credentials/delete"): keys.delete_credential,
    ("GET", "/servers"): servers.servers,
    ("POST", "/servers"): servers.create_server,
    ("GET", "/servers/new"): servers.new_server,
    ("POST", "/servers/delete"): servers.delete,
    ("GET", "/server/{server}"): servers.server,
    ("GET", "/server/{server}/screen"): servers.vnc_console,
    ("GET", "/server/{server}/serial"): servers.serial,
    ("GET", "/server/{server}/measurements"): measurements.server,
    ("POST", "/server/{server}/{action}"): servers.act,
    ("GET", "/volumes"): volumes.volumes,
    ("POST", "/volumes"): volumes.create_volume,
    ("POST", "/volumes/delete"): volumes.delete,
    ("GET", "/volume/{volume}"): volumes.volume,
    ("GET", "/volume/{volume}/measurements"): measurements.volume,
    ("POST", "/volume/{volume}/{action}"): volumes.act,
    ("GET", "/networks"): networks.networks,
    ("POST", "/networks"): networks.create_network,
    ("POST", "/networks/delete"): networks.delete,
    ("GET", "/networks/map"): networks.topology,
    ("GET", "/network/{network}"): routers.network,
    ("GET", "/router/{router}"): routers.router,
    ("POST", "/router/{router}/{action}"): routers.act,
    ("GET", "/addresses"): floating_ips.addresses,
    ("POST", "/addresses"): floating_ips.create_address,
    ("POST", "/addresses/delete"): floating_ips.delete,
    ("POST", "/address/{address}"): floating_ips.associate,
    ("GET", "/security-groups"): security_groups.groups,
    ("POST", "/security-groups"): security_groups.create_group,
    ("POST", "/security-groups/delete"): security_groups.delete,
    ("GET", "/security-group/{group}"): security_groups.group,
    ("POST", "/security-group/{group}/{action}"): security_groups.act,
    ("GET", "/backups"): backups.backups,
    ("POST", "/backups"): backups.create_backup,
    ("POST", "/backups/delete"): backups.delete,
    ("POST", "/backup/{backup}/restore"): backups.restore,
    ("GET", "/images"): images.images,
    ("POST", "/images"): images.create_image,
    ("GET", "/images/new"): images.new_image,
    ("POST", "/images/delete"): images.delete,
    ("GET", "/image/{image}"): images.image,
    ("PUT", "/image/{image}/file"): images.upload_file,
    ("POST", "/image/{image}/{action}"): images.act,
    ("GET", "/stacks"): stacks.stacks,
    ("POST", "/stacks"): stacks.create_stack,
    ("GET", "/stacks/new"): stacks.new_stack,
    ("POST", "/stacks/delete"): stacks.delete,
    ("GET", "/stack/{stack}"): stacks.stack,
    ("POST", "/stack/{stack}/{action}"): stacks.act,
    ("GET", "/alarms"): alarms.alarms,
    ("POST", "/alarms"): alarms.create_alarm,
    ("POST", "/alarms/delete"): alarms.delete,
    ("GET", "/alarm/{alarm}"): alarms.alarm,
    ("GET", "/usage"): usage.usage,
    ("GET", "/people"): project_members.project_members,
    ("POST", "/people"): project_members.add,
    ("POST", "/people/take"): project_members.revoke_roles,
    ("GET", "/users"): users.users,
    ("POST", "/users/delete"): users.delete,
    ("GET", "/user/{user}"): users.user,
    ("POST", "/user/{user}/{action}"): users.change_user,
    ("POST", "/groups"): users.create_group,
    ("GET", "/group/{group}"): users.group,
    ("POST", "/group/{group}/{action}"): users.change_group,
    ("GET", "/providers"): providers.providers,
    ("POST", "/providers"): providers.create_provider,
    ("POST", "/providers/delete"): providers.delete,
    ("GET", "/provider/{provider}"): providers.provider,
    ("POST", "/provider/{provider}/{action}"): providers.change_provider,
    ("POST", "/mappings"): providers.create_mapping,
    ("GET", "/mapping/{mapping}"): providers.mapping,
    ("POST", "/mapping/{mapping}"): providers.change_mapping,
    ("GET", "/projects"): projects.projects,
    ("POST", "/projects"): projects.create_project,
    ("GET", "/project/{project}"): project_members.project_members,
    ("POST", "/project/{project}"): project_members.add,
    ("GET", "/limits"): projects.limits,
    ("GET", "/project/{project}/limits"): projects.limits,
    ("POST", "/project/{project}/limits"): projects.change_limits,
    ("GET", "/account"): account.account,
    ("POST", "/account"): account.change_password,
}
WITHOUT_PROJECT = (
    "/account",
    "/group",
    "/project",
    "/user",
)  # Pages that are also available to users without a project.
LOGIN_PATHS = frozenset({"/enter", "/login", "/logout", "/project", "/ticket"})
CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data: {0}; "
    "media-src {0}; "
    "connect-src 'self' {0}; form-action 'self' {0}; base-uri 'none'; frame-ancestors 'none'"
)
ORIGIN = re.compile(r"(https?://)(.*?)(:\d+)?")
CSP_HOST = re.compile(r"[A-Za-z0-9.-]+")  # Host names that the CSP grammar can express.


class Console:
    """Web console that renders its pages from the cloud's APIs."""

    def __init__(self, console: ConsoleContext) -> None:
        self._console = console

    async def handle(self, request: Request) -> Response:
        """Handle a browser request and add the security headers to the response."""
        context = PageRequest(self._console, request, {})
        request_id = request.context["id"] = f"req-{uuid_text(self._console.env)}"
        try:
            response = await self._dispatch(context)
        except BodyTruncated:
            raise
        except RingstackError as error:
            response = await self._error_page(context, error)
        except Exception:
            log.exception("%s %s failed (%s)", request.method, request.path, request_id)
            text = f"Internal console error. See the log for request {request_id}.\n".encode()
            response = Response(500, [("Content-Type", "text/plain")], text)
        self._audit(request, response.status)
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
            return self._redeem_ticket(context)
        context.set_session(await login.validate_token(context, login.token_of(request)))
        session = context.session
        if method == "POST" and not path.endswith("/sign"):
            await context.read_form()
        if path == "/logout" and method == "POST":
            await login.log_out(context, session)
            return login.redirect(f"{PREFIX}/login", login.set_cookie_header(request, ""))
        if path == "/project" and method == "POST":
            new_session = await login.scope_to_project(context, session, context.field("project"))
            if new_session is None:
                return login.redirect(f"{PREFIX}/overview")
            # Revoke the old token, or it would outlive the next logout.
            await login.log_out(context, session)
            return login.redirect(
                f"{PREFIX}/overview", login.set_cookie_header(request, new_session.token)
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
        return login.redirect(destination, login.set_cookie_header(context.request, session.token))

    async def _create_login_link(self, context: PageRequest) -> Response:
        """Return a one-time login link for the token in the `X-Auth-Token` header.

        Pages of other sites cannot send that header.
        """
        token = context.request.header("x-auth-token") or ""
        context.set_session(await login.validate_token(context, token))
        ticket = self._console.tickets.create(context.session)
        url = f"{context.request.site}{PREFIX}/enter?{urlencode({'ticket': ticket})}"
        return Response(
            200, [("Content-Type", "application/json")], msgspec.json.encode({"url": url})
        )

    def _redeem_ticket(self, context: PageRequest) -> Response:
        """Redeem a one-time login link after the user confirms.

        The confirmation prevents a link from silently logging the user in to another account.
        """
        is_confirmed = context.request.method == "POST"
        ticket = context.field("ticket") or context.query.get("ticket", "")
        session = self._console.tickets.find(ticket)
        if session is None:
            context.request.context[ACTOR] = FAILED_ACTOR
            return _login_page(
                context, 401, message="This login link has expired or was already used."
            )
        if not is_confirmed:
            return render_anonymous(context, "redeem-ticket.html", ticket=ticket, session=session)
        self._console.tickets.revoke(ticket)
        context.name_caller(session, LOGIN)
        return login.redirect(
            f"{PREFIX}/overview", login.set_cookie_header(context.request, session.token)
        )

    async def _error_page(self, context: PageRequest, error: RingstackError) -> Response:
        """Render the service's error message, or send a logged-out user to the login page."""
        request = context.request
        if error.code == "LogIn":
            if request.path == f"{PREFIX}/logout":
                return login.redirect(f"{PREFIX}/login", *login.clear_cookie_headers(request))
            if request.method != "GET":
                context.form = {"next": [_referring_page(request)]}
                return _login_page(context, 401, message=error.message, unsent="yes")
            target = f"{request.path}?{request.query}" if request.query else request.path
            destination = "" if request.path == PREFIX else f"?next={quote(target, safe='')}"
            return login.redirect(
                f"{PREFIX}/login{destination}", *login.clear_cookie_headers(request)
            )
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


def find_route(method: str, path: str) -> tuple[PageHandler, dict[str, str]]:
    """Return the handler and path variables for a path below the console prefix.

    Raises:
        NotFound: No route matches.
    """
    parts = path.strip("/").split("/")
    for (route_method, pattern), page in PAGES.items():
        pattern_parts = pattern.strip("/").split("/")
        pairs = list(zip(pattern_parts, parts, strict=False))
        if route_method != method or len(pattern_parts) != len(parts):
            continue
        variables = {
            segment[1:-1]: unquote(part) for segment, part in pairs if segment.startswith("{")
        }
        has_valid_variables = all(part and "/" not in part for part in variables.values())
        if has_valid_variables and all(
            segment.startswith("{") or segment == part for segment, part in pairs
        ):
            return page, variables
    raise NotFound("NoPage", "Page not found.")
