"""Request routing for the object store, which serves two APIs on one port.

Each request is given an ID, routed and counted. The ID is returned as X-Trans-Id and
x-amz-request-id, and written to the access log.

Requests signed for IAM, STS, SQS or SNS go to those services, and other requests with S3
authorization go to S3. Of the rest, Swift paths go to Swift, and all others to S3.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Protocol
from urllib.parse import urlsplit

from core.aws.audit import OPERATION
from core.env import Env
from core.http.listener import LateResponse, QuickResponse
from core.http.request_recorder import RequestRecorder
from core.http.server import Request, Response
from core.observability.audit import AUDIT, Operation
from core.observability.log import AccessLog
from core.observability.metrics import Metrics
from core.observability.request_scope import ACTOR, RELAYED, Actor
from core.rpc.queue_client import QueueClient
from core.rpc.queue_relay import relay
from proxy.iam_relay import service_of
from proxy.queue_routing import queue_api_of
from proxy.s3.app import add_request_id
from proxy.traffic import BUCKET_CONTEXT_KEY, Traffic

SWIFT_PATHS = ("/v1", "/v1.0", "/auth", "/info", "/healthcheck")
FORM_UPLOAD_PATHS = ("/auth", "/info", "/healthcheck")  # Paths where Swift accepts no POST.
WEBSITE = b".s3-website"  # Marks website hosts, where every path belongs to a bucket.
ID_BYTES, IDS_PER_DRAW = 10, 256
S3_QUERY_MARKS = ("X-Amz-Algorithm=", "X-Amz-Signature=", "AWSAccessKeyId=")


class ApiHandler(Protocol):
    """An API handler that returns every error as a response in its own format."""

    async def handle(self, request: Request) -> Response:
        """Handle a request."""
        ...


class Router:
    """Router that assigns request IDs, and routes, counts and logs requests.

    If a request's Host header matches `public_url`, the request is given that URL's scheme. A
    request therefore still counts as HTTPS after a reverse proxy has terminated TLS.
    """

    def __init__(  # noqa: PLR0913
        self,
        env: Env,
        s3: ApiHandler,
        swift: ApiHandler,
        *,
        metrics: Metrics,
        access: AccessLog,
        public_url: str = "",
        relay: ApiHandler | None = None,
        queues: QueueClient | None = None,
        short_path: Callable[[Request, int], QuickResponse] | None = None,
    ) -> None:
        public = urlsplit(public_url)
        self._public_host, self._public_scheme = public.netloc.encode(), public.scheme
        self._env = env
        self._random_ids: list[str] = []
        self._s3 = s3
        self._swift = swift
        self.relay = relay  # Handler for IAM and STS requests.
        self.queues = queues  # For SQS and SNS requests.
        # Serves some S3 reads from memory, given the request and the time. See `ShortPath`.
        self.short_path = short_path
        self.traffic = Traffic(env)
        self._recorder = RequestRecorder(env, metrics, access)

    async def handle(self, request: Request) -> Response:
        """Pass a request to the handler of its API."""
        self._assign_id(request, self._env.wall_us())
        if self._public_host and request.headers.get(b"host") == self._public_host:
            request.scheme = self._public_scheme
        if self.queues is not None and (api := queue_api_of(request)):
            return await self._recorder.handle(api, partial(relay, self.queues, api, ""), request)
        name, handler = ("swift", self._swift) if is_swift(request) else ("s3", self._s3)
        if self.relay is not None and (service := service_of(request)):
            name, handler = service, self.relay
            request.context[ACTOR] = Actor(RELAYED)  # The API process logs the user.
        status = 0
        try:
            response = await self._recorder.handle(name, handler.handle, request)
            status = response.status
        finally:
            if OPERATION in request.context:
                record_marked(request, status, self._env.wall_us())
        self.traffic.count(request, response)
        return response

    def handle_immediately(self, request: Request) -> QuickResponse:
        """Offer a request to the short path, which responds as `handle` would or declines.

        Without a wait, the recorded duration is 0, because the event loop's clock is too coarse.
        """
        wall_us = self._env.wall_us()
        response = self.short_path(request, wall_us) if self.short_path else None
        if isinstance(response, Response):
            return self._record(request, response, wall_us, 0.0)
        return None if response is None else partial(self._handle_late, request, response)

    async def _handle_late(self, request: Request, late: LateResponse) -> Response | None:
        loop = asyncio.get_running_loop()
        start_s = loop.time()
        if (response := await late()) is None:
            return None
        return self._record(request, response, self._env.wall_us(), loop.time() - start_s)

    def _record(
        self, request: Request, response: Response, end_us: int, seconds: float
    ) -> Response:
        add_request_id(response, self._assign_id(request, end_us))
        self._recorder.record("s3", request, response, end_us, seconds)
        self.traffic.count(request, response)
        return response

    def _assign_id(self, request: Request, wall_us: int) -> str:
        if not self._random_ids:  # One system call supplies many requests.
            self._random_ids = (
                self._env.random_bytes(ID_BYTES * IDS_PER_DRAW).hex(" ", ID_BYTES).split()
            )
        request_id = f"tx{self._random_ids.pop()}0-{wall_us // 1_000_000:010x}"
        request.context["id"] = request_id
        return request_id


def is_swift(request: Request) -> bool:
    """Return True if a request is for the Swift API instead of S3."""
    authorization = request.headers.get(b"authorization")
    if authorization is not None and authorization.startswith(b"AWS"):
        return False
    if WEBSITE in request.headers.get(b"host", b""):
        return False
    if request.query and any(mark in request.query for mark in S3_QUERY_MARKS):
        return False
    path = request.path
    if request.method == "POST" and path.rstrip("/") in FORM_UPLOAD_PATHS:
        # This is a browser form upload to a bucket of that name, with the signature in its body.
        return False
    return any(
        path == swift_path or path.startswith(swift_path + "/") for swift_path in SWIFT_PATHS
    )


def record_marked(request: Request, status: int, time_us: int) -> None:
    """Record the audit event of a finished request that has an `OPERATION`."""
    operation: Operation = request.context[OPERATION]
    account, _ = request.context.get(BUCKET_CONTEXT_KEY, ("", ""))
    if operation.api == "s3" and account:
        operation = operation._replace(resource=f"{account}/{operation.resource}")
    AUDIT.record_request(request, operation, status, time_us)
