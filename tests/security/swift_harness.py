"""A Swift endpoint for exploit tests."""

from __future__ import annotations

import asyncio

from core.http.server import Body, Request
from core.real import RealEnv
from proxy.swift.app import SwiftApi
from ring.policy import Policy
from tests.model.memory_store import MemoryStore
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator

CREDENTIALS = RootCredentials("A", "S", "admin", "key", "AUTH_admin", b"k" * 32)


class SwiftHarness:
    """The Swift API over an in-memory store, called without sockets."""

    def __init__(self) -> None:
        env = RealEnv()
        policy = Policy(0, "gold", "replicated", replicas=3, is_default=True)
        self.store = MemoryStore(env.wall_us, (policy,))
        self.front = SwiftApi(self.store, env, StaticAuthenticator(env, CREDENTIALS))

    def __call__(self, method, path, headers=None, body=b"", query=""):
        request = Request(method, path, query, {b"host": b"h", **(headers or {})})
        request.headers.setdefault(b"content-length", b"%d" % len(body))
        request.body = Body(None, len(body))
        if body:
            request.body.feed(body)
        request.body.finish()
        request.peer = "127.0.0.1"

        async def work():
            response = await self.front.handle(request)
            data = response.body
            if not isinstance(data, bytes):
                data = b"".join([chunk async for chunk in data])
            return response.status, dict(response.headers), data

        return asyncio.run(work())
