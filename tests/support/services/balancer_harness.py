"""In-process harness for the Load Balancer API, with the real Networking and key manager code."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from authd.vault import Vault
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.http.server import Request
from core.sql.schema_upgrade import migrate
from networkd.balancer_api import BalancerPortAPI
from networkd.port_api import PortAPI
from ringstack.services.key_manager import app as secret_app
from ringstack.services.key_manager.migrations import SCHEMA as SECRET_SCHEMA
from ringstack.services.key_manager.rules import POLICY as SECRET_POLICY
from ringstack.services.key_manager.secret_api import SecretAPI
from ringstack.services.key_manager.service import Service as SecretService
from ringstack.services.load_balancer import app, rules
from ringstack.services.load_balancer.migrations import SCHEMA
from ringstack.services.load_balancer.service import Service
from tests.support.services.balancer_host import FakeHost
from tests.support.services.identity_harness import Reply, reply_of
from tests.support.services.network_harness import Item, NetworkHarness

ADDRESS = "http://cloud.test:5000"


class BalancerHarness:
    """The Load Balancer API with a fake host, which reports when `settle` is called."""

    def __init__(self, directory: Path, url: str = "") -> None:
        self.network = harness = NetworkHarness(directory, url)
        for schema in (SECRET_SCHEMA, SCHEMA):
            harness.run(migrate(harness.database, schema))
        secret_policy = Policy(SECRET_POLICY.rules, directory / "key-manager.yaml")
        vault = Vault(directory / "vault", harness.env)
        secrets = SecretService(harness.env, harness.database, secret_policy, "", vault)
        policy = Policy(rules.RULES, directory / "load-balancer.yaml")
        self.service = Service(
            harness.env,
            harness.database,
            policy,
            "",
            PortAPI(harness.service),
            SecretAPI(secrets),
            BalancerPortAPI(harness.service),
        )
        self.host = FakeHost(self.service)
        self.settle()

        async def authenticate(request: Request) -> Identity:
            return harness.identity(request.header("x-auth-token") or "")

        self._apps = {
            "load-balancer": app.API.create_app(self.service, authenticate, ADDRESS),
            "key-manager": secret_app.API.create_app(secrets, authenticate, ADDRESS),
        }
        self.subnet = harness.network()[1]

    def call(self, method: str, path: str, body: Any = None, *, who: str = "demo") -> Reply:
        """Send a request. A `path` without a leading slash is below `/load-balancer/v2/lbaas`."""
        parts = urlsplit(
            path if path.startswith(("/", "http:")) else f"/load-balancer/v2/lbaas/{path}"
        )
        headers = {b"content-type": b"application/json", b"x-auth-token": who.encode()}
        request = Request(method, parts.path, parts.query, headers)
        data = b"" if body is None else json.dumps(body).encode()
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        return reply_of(self.network.run(self._apps[parts.path.split("/")[1]].handle(request)))

    def settle(self) -> None:
        """End every pending change successfully."""
        self.network.run(self.host.settle())

    def change(self, method: str, path: str, body: Any = None, *, who: str = "demo") -> Item:
        """Send a request that must succeed, settle it, and return the resource in its response."""
        reply = self.call(method, path, body, who=who)
        assert reply.status < 300, reply
        self.settle()
        return next(iter(reply.body.values())) if reply.body else {}

    def get(self, path: str, *, who: str = "demo") -> Any:
        """Return the resource or the list at a path."""
        reply = self.call("GET", path, who=who)
        assert reply.status == 200, reply
        return next(iter(reply.body.values()))

    def balancer(self, **attributes: Any) -> Item:
        """Create an active load balancer."""
        body = {"loadbalancer": {"vip_subnet_id": self.subnet["id"], **attributes}}
        return self.change("POST", "loadbalancers", body)
