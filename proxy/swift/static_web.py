"""Swift static websites: indexes, listings and error pages for containers.

This applies to requests without a token or with `X-Web-Mode: true`. Objects are served as usual,
and the container's web metadata applies only to missing objects and directory markers. Every page
is read with the caller's own permissions. An index needs `.r:*` or a similar grant, and a listing
also needs `.rlistings`.

All containers share one origin. Browsers hold no credentials for it: there are no cookies, and
authenticated responses are cached separately (`Vary`). However, pages of other containers can read
data that a page stores in the browser. A site with secrets needs its own host, which the S3 website
endpoint provides for each bucket.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

from core import limits
from core.errors import NotFound, Refused
from core.http.server import Response
from proxy.snapshot import Snapshot
from proxy.swift import object as objects
from proxy.swift import web_listing
from proxy.swift.auth import authorize_target
from proxy.swift.call import Call
from proxy.swift.protocol.errors import HTML, SwiftError, response_of, status_of
from proxy.swift.protocol.names import Target
from proxy.swift.protocol.query import EMPTY
from proxy.swift.web_listing import WebSettings
from store.record import ListQuery, ObjectName

READS = frozenset({"GET", "HEAD"})
ERROR_PAGE_STATUSES = frozenset({401, 404})
Handler = Callable[[Call], Awaitable[Response]]


def is_web_request(call: Call) -> bool:
    """Return True for a container or object read that is anonymous or sets X-Web-Mode."""
    if call.method not in READS or not call.container:
        return False
    return call.identity is None or call.flag(b"x-web-mode")


async def serve(call: Call, handler: Handler) -> Response:
    """Serve a GET or HEAD as a static website request, with index pages and listings.

    `handler` is the regular API handler. It serves ordinary objects, and containers that are not
    websites. Raise SwiftError or a store error on failure.
    """
    if not call.name:
        return await _serve_container(call, handler)
    missing: Refused = SwiftError(404)
    marker: Response | None = None
    try:
        marker = await handler(call)
        if marker.status != 200 or _size_of(marker) > 1:
            return marker
    except Refused as error:
        if status_of(error) != 404:
            raise
        missing = error
    settings = await _load_settings(call)
    if marker is not None and (
        not settings.is_website or ("Content-Type", settings.directory_type) not in marker.headers
    ):
        return marker
    if not settings.is_website:
        raise missing
    folder = call.name if call.name.endswith("/") else call.name + "/"
    if settings.index_name:
        page = await _serve_page(call, folder + settings.index_name)
        if page is not None:
            return page if folder == call.name else _redirect_with_slash(call)
    return await _serve_listing(call, settings, folder)


async def _serve_container(call: Call, handler: Handler) -> Response:
    settings = await _load_settings(call)
    if not (settings.index_name or settings.listings):
        if call.flag(b"x-web-mode"):
            raise SwiftError(404)
        return await handler(call)
    try:
        index = ObjectName(call.account, call.container, settings.index_name)
        await authorize_target(call, Snapshot(call.store, index), "GET")
    except SwiftError as error:
        return await _error_page(call, settings, error)
    if not call.request.path.endswith("/"):
        return _redirect_with_slash(call)
    page = await _serve_page(call, settings.index_name) if settings.index_name else None
    return page if page is not None else await _serve_listing(call, settings, "")


async def _load_settings(call: Call) -> WebSettings:
    try:
        record = await call.store.get_container(call.account, call.container)
    except NotFound:
        return web_listing.settings_of({})
    return web_listing.settings_of(record.attributes)


def _subrequest(call: Call, target: Target, params: Mapping[str, str]) -> Call:
    """Return an internal `Call` for `target`, such as an index page, with the same credentials."""
    subrequest = Call(call.context, call.request, target, params)
    subrequest.identity, subrequest.is_owner = call.identity, call.is_owner
    subrequest.scope = call.scope
    return subrequest


async def _serve_page(call: Call, name: str, *, unconditional: bool = False) -> Response | None:
    """Serve an object of the container, or return None if it is missing.

    With `unconditional`, the request's conditions and ranges are ignored.
    """
    if call.signed_prefix is not None and not name.startswith(call.signed_prefix.prefix):
        return None
    subrequest = _subrequest(call, Target(call.account, call.container, name), EMPTY)
    if unconditional:
        subrequest.headers = {}
    await authorize_target(subrequest, subrequest.snapshot(), "GET")
    try:
        return await objects.get(subrequest)
    except NotFound:
        return None


async def _serve_listing(call: Call, settings: WebSettings, prefix: str) -> Response:
    """Return a folder's listing, a redirect that adds its slash, or an error page."""
    has_slash = call.name == prefix
    try:
        if not settings.listings:
            raise SwiftError(404)
        listing_target = Target(call.account, call.container, "")
        subrequest = _subrequest(call, listing_target, {"prefix": prefix, "delimiter": "/"})
        await authorize_target(subrequest, subrequest.snapshot(), "GET")
        limit = limits.LISTING_LIMIT_MAX if has_slash else 1
        query = ListQuery(prefix=prefix, delimiter="/", limit=limit)
        page = await call.store.list_objects(call.account, call.container, query)
        if prefix and not page.rows:
            raise SwiftError(404)
    except SwiftError as error:
        return await _error_page(call, settings, error)
    if not has_slash:
        return _redirect_with_slash(call)
    path = f"/v1/{call.account}/{call.container}"
    root, link_query = call.signed_prefix or ("", "")
    body = web_listing.render(settings, path, prefix, page.rows, root=root, query=link_query)
    headers = [HTML, web_listing.CONTENT_SECURITY_POLICY]
    if call.method == "HEAD":
        return Response(200, headers, length=len(body))
    return Response(200, headers, body)


async def _error_page(call: Call, settings: WebSettings, error: Refused) -> Response:
    """Serve the site's error page if the caller may read one, or raise the error."""
    status = status_of(error)
    if not settings.error_suffix or status not in ERROR_PAGE_STATUSES:
        raise error
    name = f"{status}{settings.error_suffix}"
    try:
        page = await _serve_page(call, name, unconditional=True)
    except Refused:
        page = None
    if page is None:
        raise error
    page.status = status
    page.headers += [pair for pair in response_of(error).headers if pair[0] == "Www-Authenticate"]
    return page


def _redirect_with_slash(call: Call) -> Response:
    """Redirect to the path with a trailing slash, which relative links need."""
    return Response(301, [HTML, ("Location", call.request.path + "/")])


def _size_of(response: Response) -> int:
    if response.length is not None:
        return response.length
    return len(response.body) if isinstance(response.body, bytes) else limits.STRIPE_BYTES
