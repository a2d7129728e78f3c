"""Metrics, access logging and slow-request traces for all API endpoints."""

from __future__ import annotations

import asyncio

from core.env import Env
from core.http.server import Handler, Request, Response
from core.observability.log import AccessLog
from core.observability.metrics import Metrics
from core.observability.request_scope import RequestScope
from core.observability.trace import TRACE, Span, Trace

SLOW_S = 0.1


class RequestRecorder:
    """The request recorder of one serving process."""

    def __init__(self, env: Env, metrics: Metrics, access: AccessLog) -> None:
        self._env = env
        self._metrics = metrics
        self._access = access

    async def handle(self, api: str, handler: Handler, request: Request) -> Response:
        """Run a handler and record the request under the name `api`.

        A request made while handling another becomes a span in the outer request's trace.
        """
        outer, trace = TRACE.get(), Trace()
        loop = asyncio.get_running_loop()
        start_s = loop.time()
        with RequestScope(request.context, request.peer):
            if outer is not None and not outer.is_over:
                async with Span(f"{request.method} {request.path}", api):
                    response = await handler(request)
            else:
                token = TRACE.set(trace)
                try:
                    response = await handler(request)
                finally:
                    trace.is_over = True
                    TRACE.reset(token)
        seconds, end_us = loop.time() - start_s - trace.long_poll_s, self._env.wall_us()
        self.record(api, request, response, end_us, seconds)
        request_id = request.context.get("id", "")
        if trace.notes:
            self._access.add_notes(request_id, trace.notes, end_us)
        if seconds >= SLOW_S and trace.calls:
            self._access.add_trace(request_id, trace, start_s, end_us)
        return response

    def record(
        self, api: str, request: Request, response: Response, end_us: int, seconds: float
    ) -> None:
        """Count and log a request whose response was ready at the wall time `end_us`."""
        self._metrics.request(api, request.method, response.status, seconds)
        self._access.add(api, request, response.status, end_us, int(seconds * 1e6))
