"""Handler for temporary URL requests.

It loads the keys, verifies the signature, runs the request and filters the response headers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from core.auth.issuer import Issuer
from core.aws.audit import name_account
from core.aws.principal import project_of
from core.errors import NotFound, RingstackError
from core.http.server import Response
from core.observability.request_scope import TEMP_URL
from proxy.swift import static_web, tempurl
from proxy.swift.auth import READS, check_container_rules, unauthorized
from proxy.swift.call import Call, SignedPrefix
from proxy.swift.protocol.errors import SwiftError, response_of
from proxy.swift.protocol.names import Target
from proxy.swift.protocol.timestamp import http_date
from proxy.swift.versioning import PARAMETER

Handler = Callable[[Call], Awaitable[Response]]


def invalid(call: Call) -> SwiftError:
    """Return a 401 error that does not reveal which check failed."""
    challenge = unauthorized(call.account)
    text = "" if call.method == "HEAD" else tempurl.INVALID
    return SwiftError(401, text, headers=challenge.headers, html=True)


async def serve(call: Call, handler: Handler | None) -> Response:
    """Serve a request that has `temp_url_sig`.

    Raises:
        SwiftError: 401 for an invalid URL, or 400 for a manifest or symlink upload or a version ID.
    """
    try:
        url_params = tempurl.parse_params(call.params)
    except ValueError:
        raise invalid(call) from None
    target = Target(call.account, call.container, call.name)
    now_s = call.now_us / 1_000_000
    if (
        handler is None
        or call.method not in tempurl.METHODS
        or not tempurl.is_applicable(url_params, target, now_s=now_s, peer=call.request.peer)
    ):
        raise invalid(call)
    scope = tempurl.signing_scope(url_params, call.method, target, await keys_by_scope(call))
    if scope is None or not await is_account_enabled(call):
        raise invalid(call)
    name_account(call.request, call.account, TEMP_URL)
    if call.method in {"PUT", "POST"}:
        for header in tempurl.FORBIDDEN_HEADERS:
            if header in call.headers:
                name = header.decode().title()
                raise SwiftError(400, f"The header {name!r} is not allowed in this tempurl")
    if PARAMETER in call.params:  # The signature does not cover the version ID.
        raise SwiftError(400, f"The parameter {PARAMETER!r} is not allowed in a tempurl")
    call.identity, call.is_owner = None, False
    call.scope = (call.account, "" if scope == "account" else call.container)
    params, call.params = call.params, {}

    async def plain(request: Call) -> Response:
        if not request.name:  # The signature covers a container only as a static web page.
            raise invalid(request)
        await check_container_rules(request, request.snapshot(), request.method)
        return await handler(request)

    try:
        if url_params.prefix is not None and call.method in READS:
            call.signed_prefix = SignedPrefix(url_params.prefix, tempurl.link_query(params))
            response = await static_web.serve(call, plain)
        else:
            response = await plain(call)
    except RingstackError as error:
        response = response_of(error)
    if call.signed_prefix is not None and (not call.name or call.name.endswith("/")):
        url_params = url_params._replace(
            inline=True
        )  # A listing or an index page is not a download.
    if call.method in {"GET", "HEAD"} and response.status < 300:
        expires = http_date(url_params.expires_s * 1_000_000)
        response.headers = tempurl.filter_response_headers(
            response.headers, url_params, call.name, expires
        )
    return response


async def is_account_enabled(call: Call) -> bool:
    """Return False if the account's project is disabled or deleted, which suspends its keys."""
    return bool(await call.context.accounts.issuer_expiry_us(Issuer(project_of(call.account))))


async def keys_by_scope(call: Call) -> dict[str, list[str]]:
    """Return the signing keys of the account and the container. A missing container has no keys."""
    attributes = await call.store.account_attributes(call.account)
    keys = {"account": tempurl.keys_of(attributes), "container": []}
    try:
        record = await call.store.get_container(call.account, call.container)
        keys["container"] = tempurl.keys_of(record.attributes)
    except NotFound:
        pass
    return keys
