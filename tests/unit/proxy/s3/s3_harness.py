"""Harness that serves S3 on a random loopback port, backed by the model store."""

from __future__ import annotations

import asyncio
import http.client
import threading
from typing import Any, NamedTuple

import boto3
from botocore.config import Config

from core.http.server import HttpServer
from core.limits import IDLE_TIMEOUT_S
from core.real import RealEnv
from proxy.s3.app import S3Api
from proxy.s3.protocol.xml import Node
from proxy.s3.protocol.xml import parse as parse_xml
from ring.policy import Policy
from tests.model.memory_store import MemoryStore
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator
from tests.unit.proxy.s3.signer import ACCESS_KEY, SECRET_KEY, SHA256, RawRequest, Signer

POLICIES = (Policy(0, "default", "replicated", replicas=3, is_default=True),)
CREDENTIALS = RootCredentials(
    access_key=ACCESS_KEY,
    secret_key=SECRET_KEY,
    user="admin",
    key="correct horse",
    account="AUTH_admin",
    token_key=b"k" * 32,
)


class HttpResponse(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes

    def xml(self, root: str) -> Node:
        return parse_xml(self.body, root)

    @property
    def code(self) -> str:
        """The code of the error document, or an empty string."""
        if not self.body.startswith(b"<?xml") or b"<Error>" not in self.body:
            return ""
        return self.xml("Error").value("Code") or ""

    def field(self, name: str) -> str | None:
        return self.xml("Error").value(name)


class S3Harness:
    """A running S3 endpoint whose `store` is the model store."""

    def __init__(self, store=None, **options) -> None:
        self.env = RealEnv()
        self.store = store or MemoryStore(self.env.wall_us, POLICIES)
        self.gate = StaticAuthenticator(self.env, CREDENTIALS)
        self.front = S3Api(self.store, self.env, self.gate, **options)
        self.loop = asyncio.new_event_loop()
        self.server = HttpServer(self.front.handle)
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.thread.start()
        self.port = self.run(self.server.listen("127.0.0.1", 0))
        self.host = f"127.0.0.1:{self.port}"
        self.signer = Signer(self.host)
        self._clients: list[Any] = []
        self._connection: http.client.HTTPConnection | None = None
        self._used_us = 0

    def run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(30)

    def stop(self) -> None:
        for client in self._clients:
            client.close()
        if self._connection is not None:
            self._connection.close()
        self.run(self.server.stop(0.2))
        self.run(self.loop.shutdown_asyncgens())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join(5)
        self.loop.close()

    def client(self, **config):
        """Return a boto3 client that is closed when the harness stops."""
        client = boto3.client(
            "s3",
            endpoint_url=f"http://{self.host}",
            aws_access_key_id=ACCESS_KEY,
            aws_secret_access_key=SECRET_KEY,
            region_name="us-east-1",
            config=Config(
                retries={"total_max_attempts": 1, "mode": "standard"},
                s3={"addressing_style": "path"},
                **config,
            ),
        )
        self._clients.append(client)
        return client

    def send(self, wire: RawRequest) -> HttpResponse:
        """Send a request unmodified over a persistent connection."""
        now_us = self.env.wall_us()
        if self._connection and now_us > self._used_us + IDLE_TIMEOUT_S * 500_000:
            self._connection.close()  # The server is about to close the idle connection.
            self._connection = None
        self._used_us = now_us
        if self._connection is None:
            self._connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=20)
        connection = self._connection
        connection.putrequest(
            wire.method, wire.target, skip_host="host" in wire.headers, skip_accept_encoding=True
        )
        for name, value in wire.headers.items():
            connection.putheader(name, value.encode() if isinstance(value, str) else value)
        try:
            connection.endheaders(wire.body or None)
            response = connection.getresponse()
            result = HttpResponse(
                response.status,
                {name.lower(): value for name, value in response.getheaders()},
                response.read(),
            )
        except BaseException:
            connection.close()
            self._connection = None
            raise
        return result

    def call(
        self, method, path, query=(), headers=None, body=b"", *, mode=SHA256, signer=None
    ) -> HttpResponse:
        """Sign and send a request."""
        pairs = [(pair, "") if isinstance(pair, str) else pair for pair in query]
        wire = (signer or self.signer).sign(method, path, pairs, headers, body, mode=mode)
        return self.send(wire)
