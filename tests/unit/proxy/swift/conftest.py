"""Fixtures for a Swift API server on a loopback port, with an in-memory store."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator

import pytest

from core.http.server import HttpServer
from core.real import RealEnv
from proxy.archiving_store import ArchivingStore
from proxy.swift.app import SwiftApi
from ring.policy import Policy
from store.contract import Store
from tests.model.memory_store import MemoryStore
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator
from tests.unit.proxy.swift.wire import Client

POLICIES = (
    Policy(0, "gold", "replicated", replicas=3, is_default=True, aliases=("default",)),
    Policy(1, "silver", "erasure", data=2, parity=1, codec="zfec"),
)
CREDENTIALS = RootCredentials(
    access_key="A" * 20,
    secret_key="S" * 40,
    user="admin:admin",
    key="correct horse",
    account="AUTH_admin",
    token_key=b"k" * 32,
)


class SwiftServer:
    """Running Swift test server.

    `store` is the in-memory store, and `run` executes a coroutine in the server's loop.
    """

    def __init__(self, over: Callable[[MemoryStore, RealEnv], Store] = ArchivingStore):
        """Start the server. `over` wraps the in-memory store for the Swift API."""
        self.env = RealEnv()
        self.store = MemoryStore(self.env.wall_us, POLICIES)
        self.health_problem = ""
        authenticator = StaticAuthenticator(self.env, CREDENTIALS)
        self.front = SwiftApi(
            over(ArchivingStore(self.store, self.env), self.env),
            self.env,
            authenticator,
            health_problem=lambda: self.health_problem,
        )
        self.credentials = CREDENTIALS
        self.loop = asyncio.new_event_loop()
        self.server = HttpServer(self.front.handle)
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.thread.start()
        self.port = self.run(self.server.listen("127.0.0.1", 0))

    def run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(30)

    def stop(self) -> None:
        self.run(self.server.stop(0.2))
        self.run(self.loop.shutdown_asyncgens())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join(5)
        self.loop.close()
        self.env.close() if hasattr(self.env, "close") else None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"


@pytest.fixture(scope="module")
def harness() -> Iterator[SwiftServer]:
    running = SwiftServer()
    yield running
    running.stop()


@pytest.fixture
def swift(harness: SwiftServer) -> Iterator[Client]:
    """Yield an authenticated client for an account that no other test uses."""
    client = Client(harness.port)
    response = client.request(
        "GET", "/auth/v1.0", {"X-Auth-User": "admin:admin", "X-Auth-Key": "correct horse"}
    )
    client.token = response.header("x-auth-token")
    client.account = "AUTH_" + harness.env.random_bytes(6).hex()
    yield client
    client.close()
