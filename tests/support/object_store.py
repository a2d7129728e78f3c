"""The real Swift API on the in-memory store, for orchestration's container resources."""

from __future__ import annotations

import json
from typing import Any

from core.env import Env
from core.http.client import Reply
from core.http.message import Request
from core.rpc.service_server import read_response_body
from proxy.swift.app import SwiftApi
from ring.policy import Policy
from tests.model.memory_store import MemoryStore
from tests.support.static_authenticator import Claims, RootCredentials, StaticAuthenticator, seal

KEY = b"k" * 32


class ObjectStore:
    """An in-process object store with the `call` method of `core.http.client.Client`."""

    def __init__(self, env: Env) -> None:
        root = RootCredentials("A" * 20, "S" * 40, "admin:admin", "key", "AUTH_admin", KEY)
        store = MemoryStore(
            env.wall_us, (Policy(0, "gold", "replicated", replicas=3, is_default=True),)
        )
        self._env = env
        self._front = SwiftApi(store, env, StaticAuthenticator(env, root))

    async def token_for(self, project_id: str, user_id: str) -> str:
        """Return the result of `token_of`, for callers that need a coroutine."""
        return self.token_of(project_id, user_id)

    def token_of(self, project_id: str, user_id: str) -> str:
        """Return a token for a member of a project."""
        expires_s = self._env.wall_us() // 1_000_000 + 600
        return seal(KEY, Claims(user_id, f"AUTH_{project_id}", False, expires_s))

    async def call(
        self, method: str, path: str, body: Any = None, *, headers: dict[str, str] | None = None
    ) -> Reply:
        """Send one request to the Swift API."""
        path, _, query = path.partition("?")
        request_headers = {
            name.lower().encode(): header_value.encode("latin-1")
            for name, header_value in (headers or {}).items()
        }
        request_headers[b"content-length"] = str(len(body or b"")).encode()
        request = Request(method, path, query, request_headers)
        request.body.length = len(body or b"")
        if body:
            request.body.feed(body)
        request.body.finish()
        response = await self._front.handle(request)
        response_headers = {name.lower(): value for name, value in response.headers}
        return Reply(response.status, response_headers, await read_response_body(response))

    async def call_as_member(
        self, project_id: str, method: str, path: str, **headers: str
    ) -> Reply:
        """Send a request as a project member; `_` in header names becomes a hyphen."""
        request_headers = {
            name.replace("_", "-"): header_value for name, header_value in headers.items()
        }
        request_headers["X-Auth-Token"] = self.token_of(project_id, "someone")
        return await self.call(method, f"/v1/AUTH_{project_id}{path}", headers=request_headers)

    async def names(self, project_id: str) -> list[str]:
        """Return the names of a project's containers."""
        reply = await self.call_as_member(project_id, "GET", "?format=json")
        return [container["name"] for container in json.loads(reply.body or b"[]")]
