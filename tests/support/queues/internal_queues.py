"""A queue daemon on an in-memory store, with a client of its internal API."""

from __future__ import annotations

import json
from typing import Any

import msgspec

from core.env import Env
from core.errors import Unavailable
from core.http.client import Reply
from core.http.message import Request
from core.rpc.service_server import read_response_body
from ringstack.services.queues.internal import InternalApi
from tests.support.queues import queue_engine
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator

REGION = "us-east-1"


class InternalQueues:
    """A stand-in for `QueueClient`. Create it in a running event loop."""

    def __init__(self, env: Env, authenticator: StaticAuthenticator | None = None) -> None:
        root = RootCredentials("A", "S", "r", "k", "AUTH_r", b"k" * 32)
        self.service = queue_engine.QueueRing(env).daemon()
        self.is_down = False
        self._api = InternalApi(
            self.service, authenticator or StaticAuthenticator(env, root), REGION
        )

    async def call(self, path: str, body: Any = None, *, timeout_s: float = 0) -> Reply:
        if self.is_down:
            raise Unavailable("NotSent", "The queue service cannot be reached.")
        response = await self._api.handle(Request("POST", path, "", {}), msgspec.json.encode(body))
        return Reply(response.status, {}, await read_response_body(response))

    async def run(self, project_id: str, operation: Any) -> Any:
        """Run an operation on a project's state."""
        return await self.service.project(project_id).run(operation)

    async def drain(self, project_id: str, queue_name: str) -> list[Any]:
        """Receive a queue's messages, and return their decoded JSON bodies."""
        project = self.service.project(project_id)
        received = await queue_engine.receive(project, queue_name, limit=100, visibility_s=40_000)
        return [json.loads(body) for body in await queue_engine.bodies(project, received)]
