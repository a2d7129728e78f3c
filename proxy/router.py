"""The door of the object store: one port, two dialects.

Each request gets its id here (sent back as X-Trans-Id and x-amz-request-id, and written in the access
log), is routed to a dialect, and is counted. What is signed for IAM or STS goes to these; any other request that carries S3 authorisation is S3's; otherwise
Swift's own paths are Swift's; everything else is S3's.
"""

from __future__ import annotations

from typing import Protocol
from urllib.parse import urlsplit

from core.env import Env
from core.http.request_recorder import RequestRecorder
from core.http.server import Request, Response
from core.observability.log import AccessLog
from core.observability.metrics import Metrics
from proxy.iam_relay import service_of
from proxy.traffic import Traffic

SWIFT_PATHS = ("/v1", "/v1.0", "/auth", "/info", "/healthcheck")
S3_BUCKETS = ("/auth", "/info", "/healthcheck")  # where Swift takes no POST
WEBSITE = b".s3-website"  # in hosts whose paths are all a bucket's
S3_QUERY_MARKS = ("X-Amz-Algorithm=", "X-Amz-Signature=", "AWSAccessKeyId=")


class ApiHandler(Protocol):
    """A front end: every error is already in its own form when `handle` returns."""

    async def handle(self, request: Request) -> Response:
        """Answer a request."""
        ...


class Router:
    """Names, routes, counts and logs requests.

    Who comes to the host of the `public_url` came by its scheme, whatever the last proxy on the way speaks.
    """

    def __init__(
        self,
        env: Env,
        s3: ApiHandler,
        swift: ApiHandler,
        *,
        metrics: Metrics,
        access: AccessLog,
        public_url: str = "",
    ) -> None:
        public = urlsplit(public_url)
        self._public_host, self._public_scheme = public.netloc.encode(), public.scheme
        self._env = env
        self._s3 = s3
        self._swift = swift
        self.relay: ApiHandler | None = None  # to IAM and STS
        self.traffic = Traffic(env)
        self._recorder = RequestRecorder(env, metrics, access)

    async def handle(self, request: Request) -> Response:
        """Answer a request through its dialect."""
        second = self._env.wall_us() // 1_000_000
        request.context["id"] = f"tx{self._env.random_bytes(10).hex()}0-{second:010x}"
        if self._public_host and request.headers.get(b"host") == self._public_host:
            request.scheme = self._public_scheme
        name, dialect = ("swift", self._swift) if is_swift(request) else ("s3", self._s3)
        if self.relay is not None and (service := service_of(request)):
            name, dialect = service, self.relay
        response = await self._recorder.answer(name, dialect.handle, request)
        self.traffic.count(request, response)
        return response


def is_swift(request: Request) -> bool:
    """Which dialect a request speaks."""
    authorization = request.headers.get(b"authorization")
    if authorization is not None and authorization.startswith(b"AWS"):
        return False
    if WEBSITE in request.headers.get(b"host", b""):
        return False
    if request.query and any(mark in request.query for mark in S3_QUERY_MARKS):
        return False
    path = request.path
    if request.method == "POST" and path.rstrip("/") in S3_BUCKETS:
        return False  # a browser's form for a bucket of that name: it bears its signature inside
    return any(path == known or path.startswith(known + "/") for known in SWIFT_PATHS)
