"""In-process harness for the operator API, on a real cluster of four nodes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from core.api.app import App
from core.api.in_process_client import InProcessClient
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.http.server import Request
from core.installation import Config, Installation, Secrets
from ring.draft import Draft
from ring.store import RingStore
from ringstack.apid.operate.app import API
from ringstack.apid.operate.rules import RULES
from ringstack.apid.operate.service import Service
from tests.support.local_cluster import KEY, LocalCluster
from tests.support.services.identity_harness import Reply, reply_of

PROJECT = "a" * 32
ACCOUNT = f"AUTH_{PROJECT}"
ROLES = {"admin": ("admin", "member", "reader"), "member": ("member", "reader"), "nobody": None}


class OperateHarness(LocalCluster):
    """A harness whose `call` defaults to an admin; the local node n0 manages the ring."""

    def __init__(self, root: Path, *others: App) -> None:
        super().__init__(root)
        self.installation = Installation(root / "cloud")
        self.installation.data.mkdir(parents=True, exist_ok=True)
        self.installation.run.symlink_to(root)  # The device sockets are in `root`.
        self.installation.write(
            Config("test", "127.0.0.1", 1, 2, "here", (), proxy_count=1, node="n0"),
            Secrets(KEY, KEY, "access", "secret", "admin:admin", "key", ACCOUNT),
        )
        store = RingStore(self.installation.ring)
        epoch = self.epoch
        store.write_draft(Draft(epoch.settings, epoch.policies, epoch.devices))
        store.write(epoch)
        apps = InProcessClient()
        apps.add(*others)
        policy = Policy(RULES, self.installation.policy / "operate.yaml")
        self.service = Service(self.env, self.installation, self.cluster, policy, apps)
        self.app = API.create_app(self.service, _authenticate, "http://cloud.test:5000")

    async def call(self, method: str, path: str, body: Any = None, who: str = "admin") -> Reply:
        """Send a request to a path below /operate."""
        parts = urlsplit(path)
        data = b"" if body is None else json.dumps(body).encode()
        headers = {b"content-type": b"application/json", b"x-auth-token": who.encode()}
        request = Request(method, f"/operate{parts.path}", parts.query, headers)
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        return reply_of(await self.app.handle(request))

    async def get(self, path: str) -> Any:
        """GET a path, assert status 200 and return the body."""
        reply = await self.call("GET", path)
        assert reply.status == 200, reply
        return reply.body


async def _authenticate(request: Request) -> Identity | None:
    """Treat the token as the caller's name in `ROLES`."""
    roles = ROLES[request.header("x-auth-token") or "nobody"]
    return None if roles is None else Identity(user_id="u" * 32, project_id=PROJECT, roles=roles)
