"""Dispatch of calls to the APIs of this daemon, or to the node that owns the project."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from core.aws.audit import OPERATION
from core.http.client import Reply
from core.http.message import Request, Response
from core.observability.audit import AUDIT
from core.observability.request_scope import ACTOR, LONG_POLL, PARENT, RequestScope
from core.rpc import queue_wire as wire
from core.rpc.queue_client import NotSent, internal_call, reply_of
from core.rpc.queue_logs import LOGS_PATH
from ringstack.services.queues.peers import Peers
from ringstack.services.queues.repair import RepairApi
from ringstack.services.queues.service import SERVE_LOCALLY, OwnedElsewhere, QueueService
from ringstack.services.queues.usage import USAGE_PATH, UsageApi


class Api(Protocol):
    """An API of the daemon. It returns errors in its own format, except for `OwnedElsewhere`."""

    async def handle(self, request: Request, body: bytes) -> Response:
        """Return a response with a body of bytes."""
        ...


class QueueServer:
    """The handler of all calls. `apis` has the APIs by their names in `queue_wire`.

    Attributes:
        forwarded: The number of calls that another node has served.
    """

    def __init__(self, service: QueueService, apis: Mapping[str, Api], peers: Peers) -> None:
        self._apis = apis
        self._by_prefix: dict[str, Api] = {
            USAGE_PATH: UsageApi(service),
            LOGS_PATH: RepairApi(service),
        }
        self._peers = peers
        self._env, self._throttle = service.env, service.throttle
        self.forwarded = 0
        service.call_internal = self.call_internal

    async def handle(self, head: wire.CallHead, body: bytes) -> tuple[wire.ReplyHead, bytes]:
        """Serve a call, or forward it once.

        Raises:
            Unavailable: The owner did not respond, and the call may have taken effect.
        """
        if head.api == wire.PING:
            return wire.ReplyHead(200, [], 0), b""
        try:
            return await self._serve(head, body, is_local=head.is_forwarded)
        except OwnedElsewhere as elsewhere:
            owner = elsewhere.node
        try:
            reply = await self._peers.forward(owner, head, body)
        except NotSent:
            return await self._serve(head, body, is_local=True)
        self.forwarded += 1
        return reply

    async def call_internal(self, path: str, body: object = None) -> Reply:
        """Post to the internal API on the node that owns the addressed project."""
        return reply_of(*await self.handle(*internal_call("POST", path, body)))

    def _api_of(self, head: wire.CallHead) -> Api:
        for prefix, api in self._by_prefix.items() if head.api == wire.INTERNAL else ():
            if head.path.startswith(prefix):
                return api
        return self._apis[head.api]

    async def _serve(
        self, head: wire.CallHead, body: bytes, *, is_local: bool
    ) -> tuple[wire.ReplyHead, bytes]:
        request = Request(head.method, head.path, head.query, dict(head.headers))
        request.scheme, request.peer, request.tls_version = head.scheme, head.peer, head.tls_version
        context = request.context
        context.update({"id": head.request_id, "prefix": head.prefix, SERVE_LOCALLY: is_local})
        api = self._api_of(head)
        context[PARENT], status = head.parent_id, 0
        try:
            with RequestScope(context, head.peer):
                response = await self._throttle.metered(api.handle(request, body), self._env.cpu_s)
            status = response.status
        except OwnedElsewhere:
            context.pop(OPERATION, None)  # The owner records the event.
            raise
        finally:
            # The relay cannot record this, because a client that hangs up gets no reply.
            if OPERATION in context:
                AUDIT.record_request(request, context[OPERATION], status, self._env.wall_us())
        data = response.body
        assert isinstance(data, bytes)
        actor, is_long_poll = context.get(ACTOR), LONG_POLL in context
        return wire.ReplyHead(
            response.status, response.headers, len(data), actor, is_long_poll
        ), data
