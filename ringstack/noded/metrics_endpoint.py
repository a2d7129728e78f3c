"""The node's `/metrics` endpoint for Prometheus.

It uses neither the API process nor the database, so it responds while the control plane is down.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable

from core.auth import metrics_token
from core.errors import Refused
from core.http.forwarded import TrustedProxies
from core.http.server import HttpServer, Request, Response
from core.http.server_certificate import tls_context
from core.installation import Installation
from core.observability.metrics import NOT_FOUND_TEXT, Exposition

log = logging.getLogger("ringstack.noded")

CONNECTIONS_MAX = 64  # Clients must not use up the descriptors that repair needs.
CERTIFICATE_RETRY_S = 30.0
PLAIN_TEXT = ("Content-Type", "text/plain")
UNAUTHORIZED_TEXT = b"unauthorized: send the bearer token that `ringstack metrics token` prints\n"


class MetricsEndpoint:
    """The handler that authenticates a scrape and returns the page from `scrape`."""

    def __init__(
        self, installation: Installation, scrape: Callable[[], Awaitable[Exposition]]
    ) -> None:
        self._installation = installation
        self._scrape = scrape

    async def handle(self, request: Request) -> Response:
        """Serve `GET /metrics`."""
        if request.path != "/metrics":
            return Response(404, [PLAIN_TEXT], NOT_FOUND_TEXT)
        if request.method not in {"GET", "HEAD"}:
            return Response(405, [PLAIN_TEXT, ("Allow", "GET, HEAD")], b"method not allowed\n")
        authorization = request.headers.get(b"authorization", b"")
        if not metrics_token.is_authorized(self._installation, authorization):
            return Response(401, [PLAIN_TEXT, ("WWW-Authenticate", "Bearer")], UNAUTHORIZED_TEXT)
        return (await self._scrape()).response()

    async def serve_forever(self, listener: socket.socket) -> None:
        """Serve on the supervisor's socket until cancelled.

        An unusable certificate delays the endpoint. It must not stop the daemon's repair work.
        """
        config = self._installation.config()
        while True:
            try:
                tls = tls_context(config)
                break
            except Refused as error:
                log.error("/metrics is not served yet: %s", error.message)
                await asyncio.sleep(CERTIFICATE_RETRY_S)
        proxies = TrustedProxies(config.trusted_proxies)
        server = HttpServer(self.handle, CONNECTIONS_MAX, tls=tls, proxies=proxies)
        await server.listen(listener=listener)
        await asyncio.Event().wait()
