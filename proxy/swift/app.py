"""The entry point of the Swift API.

It assigns the transaction ID, parses the path, authenticates and authorizes the caller, dispatches
to a handler and converts errors to Swift responses. Internal headers such as `X-Backend-*` are
never read, so they need not be stripped from client requests.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec

from core.aws.audit import OPERATION
from core.aws.authenticator import Authenticator
from core.env import Env
from core.errors import Refused, Unavailable
from core.http.server import Request, Response
from core.observability.audit import Operation
from core.observability.request_scope import ACTOR, FAILED_ACTOR
from proxy.quota import Quotas
from proxy.swift import (
    account,
    bulk,
    container,
    copy,
    cors,
    formpost,
    info,
    static_web,
    tempurl,
    tempurl_handler,
)
from proxy.swift import object as objects
from proxy.swift.auth import LOGIN_PATHS, SwiftAuth, authorize_request
from proxy.swift.call import Call, SwiftContext
from proxy.swift.protocol.errors import HTML, TEXT, SwiftError, response_of, status_page
from proxy.swift.protocol.names import parse_path
from proxy.swift.protocol.query import parse_query
from proxy.traffic import BUCKET_CONTEXT_KEY
from store.container import container_pins
from store.contract import Store

log = logging.getLogger("ringstack.swift")

Handler = Callable[[Call], Awaitable[Response]]

# A page in one container must not find the response to another page's token in the browser cache.
VARY = ("Vary", "X-Auth-Token")

# The first words of the audit log's action names.
CHANGE_VERBS = {"PUT": "Put", "POST": "Post", "DELETE": "Delete"}

ACCOUNT_HANDLERS: dict[str, Handler] = {
    "GET": account.get,
    "HEAD": account.get,
    "POST": account.post,
    "PUT": account.put,
    "DELETE": account.delete,
}
CONTAINER_HANDLERS: dict[str, Handler] = {
    "GET": container.get,
    "HEAD": container.get,
    "PUT": container.put,
    "POST": container.post,
    "DELETE": container.delete,
}
OBJECT_HANDLERS: dict[str, Handler] = {
    "GET": objects.get,
    "HEAD": objects.get,
    "PUT": objects.put,
    "POST": objects.post,
    "DELETE": objects.delete,
    "COPY": copy.copy,
}


async def _authorize_and_run(handler: Handler, call: Call) -> Response:
    await authorize_request(call)
    return await handler(call)


def is_bulk(call: Call) -> bool:
    """Return True for a bulk request, whose objects are authorized individually."""
    return (call.method in {"POST", "DELETE"} and "bulk-delete" in call.params) or (
        call.method == "PUT" and "extract-archive" in call.params
    )


class SwiftApi:
    """Handler for /v1/..., /auth/..., /info and /healthcheck.

    The health check fails while `health_problem` returns a reason.
    """

    def __init__(
        self,
        store: Store,
        env: Env,
        authenticator: Authenticator,
        *,
        health_problem: Callable[[], str] = str,
        quotas: Quotas | None = None,
    ) -> None:
        self._context = SwiftContext(store, env, authenticator, quotas or Quotas(store))
        self._auth = SwiftAuth(self._context, authenticator)
        self._health_problem = health_problem
        self._info = msgspec.json.encode(info.capabilities(store.policies))

    async def handle(self, request: Request) -> Response:
        """Handle a request. This raises only if the client has disconnected."""
        container_pins.begin()
        transaction = request.context.get("id") or self._new_transaction_id()
        try:
            response = await self._route(request)
        except (Refused, Unavailable) as error:
            response = response_of(error)
        except Exception:
            log.exception("%s %s failed (%s)", request.method, request.path, transaction)
            response = status_page(500)
        headers = response.headers
        headers.append(("X-Trans-Id", transaction))
        headers.append(("X-Openstack-Request-Id", transaction))
        return response

    def _new_transaction_id(self) -> str:
        env = self._context.env
        return f"tx{env.random_bytes(11).hex()[:21]}-{env.wall_us() // 1_000_000:010x}"

    async def _route(self, request: Request) -> Response:
        path = request.path
        if path.startswith(("/v1/", "/v1.0/")):
            return await self._storage(request)
        if path in LOGIN_PATHS or path.rstrip("/") in LOGIN_PATHS:
            return await self._auth.login(request)
        if path == "/info":
            return self._info_response(request)
        if path == "/healthcheck":
            if problem := self._health_problem():
                return Response(503, [TEXT, ("Retry-After", "1")], problem.encode())
            return Response(200, [TEXT], b"OK")
        if path in {"/v1", "/v1.0"}:
            raise SwiftError(412, "Bad URL", html=True)
        raise SwiftError(404)

    async def _storage(self, request: Request) -> Response:
        call = Call(self._context, request, parse_path(request.path), parse_query(request.query))
        handlers = (
            OBJECT_HANDLERS
            if call.name
            else CONTAINER_HANDLERS
            if call.container
            else ACCOUNT_HANDLERS
        )
        if request.method == "OPTIONS":
            return await cors.options(call, handlers)
        if b"origin" not in call.headers:
            response = await self._dispatch(call, handlers)
            if call.method == "GET":
                response.headers.append(VARY)
            return response
        # Remember the path's container, because the handler may change `call.container`.
        container = call.container
        try:
            response = await self._dispatch(call, handlers)
        except (Refused, Unavailable) as error:
            response = response_of(error)
        response.headers.append(VARY)
        await cors.add_headers(call, container, response)
        return response

    async def _dispatch(self, call: Call, handlers: dict[str, Handler]) -> Response:
        """Authenticate and authorize the caller, then run the handler."""
        handler = handlers.get(call.method)
        is_temporary = call.params and tempurl.is_temp_url(call.params)
        if not is_temporary and formpost.is_form(call):
            call.request.context[ACTOR] = FAILED_ACTOR  # A valid signature replaces this.
            return await formpost.serve(call)
        call.request.context[BUCKET_CONTEXT_KEY] = call.account, call.container
        if not call.name and call.method in CHANGE_VERBS and not is_bulk(call):
            action = CHANGE_VERBS[call.method] + ("Container" if call.container else "Account")
            resource = f"{call.account}/{call.container}".rstrip("/")
            call.request.context[OPERATION] = Operation("swift", action, resource)
        if is_temporary:
            call.request.context[ACTOR] = FAILED_ACTOR  # A valid signature replaces this.
            return await tempurl_handler.serve(call, handler)
        await self._auth.identify(call)
        if call.params and is_bulk(call):
            if call.identity is None or call.identity.account != call.account:
                # The status of a bulk request does not show which items were denied.
                del call.request.context[BUCKET_CONTEXT_KEY]
            return await bulk.handle(call)
        if handler is None:
            await authorize_request(call)
            raise SwiftError(405, headers=[("Allow", ", ".join([*handlers, "OPTIONS"]))])
        if static_web.is_web_request(call):
            return await static_web.serve(call, partial(_authorize_and_run, handler))
        return await _authorize_and_run(handler, call)

    def _info_response(self, request: Request) -> Response:
        if request.method == "OPTIONS":
            return Response(200, [HTML, ("Allow", "HEAD, GET, OPTIONS")])
        if request.method not in {"GET", "HEAD"}:
            return status_page(405, [("Allow", "HEAD, GET, OPTIONS")])
        return Response(200, [("Content-Type", "application/json; charset=UTF-8")], self._info)
