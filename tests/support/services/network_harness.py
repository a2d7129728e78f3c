"""In-process Networking harness with real routes and SQL; tests send host reports."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Awaitable
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import msgspec

from core.api.fault import unauthorized
from core.auth import keyring as keys
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.policy import Policy
from core.auth.revocation import RevocationList
from core.auth.token import audit_text, encrypt_identity
from core.errors import Refused
from core.http.server import Request
from core.sql.schema_upgrade import migrate
from networkd.app import API
from networkd.contract import HostState
from networkd.migrations import SCHEMA
from networkd.rules import RULES
from networkd.service import Service
from tests.support.databases import open_database
from tests.support.services.identity_harness import FakeClockEnv, Reply, reply_of
from tests.support.task_cleanup import cancel_tasks_and_close

ROLES = {
    "admin": ("admin", "manager", "member", "reader"),
    "member": ("member", "reader"),
    "reader": ("reader",),
    "service": ("service", "reader"),
}
PROJECTS = {"admin": "a" * 32, "demo": "d" * 32, "other": "e" * 32, "cloud": "c" * 32}
PATHS = {
    "security_group": "security-groups",
    "security_group_rule": "security-group-rules",
    "address_group": "address-groups",
}
Item = dict[str, Any]
T = TypeVar("T")


class NetworkHarness:
    """A harness for the Networking API; send requests with `call`."""

    def __init__(self, directory: Path, url: str = "") -> None:
        self.loop = asyncio.new_event_loop()
        self.env = FakeClockEnv()
        self.database = open_database(directory, url, schemas=(SCHEMA,))
        keys.create(directory / "keys", self.env)
        self.keyring = Keyring(directory / "keys")
        self.keyring.load()
        self.policy_file = directory / "policy" / "network.yaml"
        policy = Policy(RULES, self.policy_file)
        self.service = Service(self.env, self.database, policy, "")
        self.run(migrate(self.database, SCHEMA))
        verifier = Authenticator(self.env, self.keyring, RevocationList())

        async def authenticate(request: Request) -> Identity | None:
            token = request.header("x-auth-token")
            try:
                return None if token is None else verifier.verify(token)
            except Refused:
                raise unauthorized() from None

        self.app = API.create_app(self.service, authenticate, "http://cloud.test:5000")
        self._tokens: dict[str, str] = {}

    def run(self, coroutine: Awaitable[T]) -> T:
        """Run a coroutine in the harness's event loop."""
        return self.loop.run_until_complete(coroutine)

    def close(self) -> None:
        """Close the database and the event loop."""
        self.run(self._end())
        # SQLite's threads need an open loop to deliver their results.
        for thread in threading.enumerate():
            if "_connection_worker_thread" in thread.name:
                thread.join(0.05)
        self.loop.close()

    async def _end(self) -> None:
        await cancel_tasks_and_close(self.database)

    def identity(self, caller: str) -> Identity:
        """Return the identity for `project[:persona]`, such as `admin` or `demo:reader`."""
        project, _, persona = caller.partition(":")
        persona = persona or ("admin" if project == "admin" else "member")
        now_us = self.env.wall_us()
        return Identity(
            user_id=f"{persona[0]}" * 31 + project[0],
            user_name=caller,
            user_domain_id="default",
            project_id=PROJECTS[project],
            project_name=project,
            project_domain_id="default",
            roles=ROLES[persona],
            methods=("password",),
            issued_us=now_us,
            expires_us=now_us + 10**13,
            audit_ids=(audit_text(self.env.random_bytes(16)),),
        )

    def token(self, caller: str) -> str:
        """Return a token for a caller; see `identity`."""
        if caller not in self._tokens:
            assert self.keyring.primary is not None
            nonce = self.env.random_bytes(12)
            self._tokens[caller] = encrypt_identity(
                self.keyring.primary, nonce, self.identity(caller)
            )
        return self._tokens[caller]

    async def acall(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        who: str | None = "demo",
        headers: dict[str, str] | None = None,
        raw: bytes | None = None,
    ) -> Reply:
        """Send a request below /network/v2.0, or below /network if `path` starts with `//`."""
        parts = urlsplit(path[1:] if path.startswith("//") else f"/v2.0{path}")
        data = raw if raw is not None else (b"" if body is None else json.dumps(body).encode())
        request_headers = {b"host": b"cloud.test:5000", b"content-type": b"application/json"}
        if who is not None:
            request_headers[b"x-auth-token"] = self.token(who).encode()
        for name, value in (headers or {}).items():
            request_headers[name.lower().encode()] = value.encode()
        request = Request(method, f"/network{parts.path}", parts.query, request_headers)
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        return reply_of(await self.app.handle(request))

    def call(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        """Send a request synchronously; see `acall`."""
        reply: Reply = self.run(self.acall(method, path, body, **options))
        return reply

    def admin(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        """Send a request as an administrator."""
        return self.call(method, path, body, who="admin", **options)

    def create(self, kind: str, *, who: str = "demo", **attributes: Any) -> Item:
        """Create a resource and return it."""
        path = PATHS.get(kind, f"{kind}s")
        reply = self.call("POST", f"/{path}", {kind: attributes}, who=who)
        assert reply.status == 201, reply
        resource: Item = reply.body[kind]
        return resource

    def show(self, kind: str, name: str, *, who: str = "admin") -> Item:
        """Return a resource's current representation."""
        reply = self.call("GET", f"/{PATHS.get(kind, f'{kind}s')}/{name}", who=who)
        assert reply.status == 200, reply
        resource: Item = reply.body[kind]
        return resource

    def list(self, kind: str, query: str = "", *, who: str = "demo") -> list[Item]:
        """List the resources that match a query string."""
        path = PATHS.get(kind, f"{kind}s")
        reply = self.call("GET", f"/{path}?{query}", who=who)
        assert reply.status == 200, reply
        resources: list[Item] = reply.body[path.replace("-", "_")]
        return resources

    def update(self, kind: str, item_id: str, /, *, who: str = "demo", **attributes: Any) -> Reply:
        """Update a resource's attributes."""
        path = PATHS.get(kind, f"{kind}s")
        return self.call("PUT", f"/{path}/{item_id}", {kind: attributes}, who=who)

    def network(
        self, cidr: str = "10.0.0.0/24", *, who: str = "demo", **subnet: Any
    ) -> tuple[Item, Item]:
        """Create a network with one subnet, and return both."""
        new_network = self.create("network", who=who, name="net")
        version = 6 if ":" in cidr else 4
        new_subnet = self.create(
            "subnet", who=who, network_id=new_network["id"], cidr=cidr, ip_version=version, **subnet
        )
        return new_network, new_subnet

    def external_network(self, cidr: str = "172.24.4.0/24", name: str = "public") -> Item:
        """Create an external network with a subnet."""
        new_network = self.create(
            "network",
            who="admin",
            name=name,
            **{
                "router:external": True,
                "provider:network_type": "flat",
                "provider:physical_network": name,
            },
        )
        self.create(
            "subnet",
            who="admin",
            network_id=new_network["id"],
            cidr=cidr,
            ip_version=4,
            enable_dhcp=False,
        )
        return new_network

    def router(self, *subnets: Item, outside: Item | None = None, who: str = "demo") -> Item:
        """Create a router with interfaces on `subnets` and an optional external gateway."""
        info = {} if outside is None else {"external_gateway_info": {"network_id": outside["id"]}}
        new_router = self.create("router", who=who, name="router", **info)
        for subnet in subnets:
            reply = self.add_interface(new_router, subnet, who=who)
            assert reply.status == 200, reply
        return new_router

    def add_interface(self, router: Item, subnet: Item, *, who: str = "demo") -> Reply:
        """Add an interface to a router."""
        path = f"/routers/{router['id']}/add_router_interface"
        return self.call("PUT", path, {"subnet_id": subnet["id"]}, who=who)

    # Host agents

    def state(self, host: str) -> HostState:
        """Return a host's desired state."""
        reply = self.call("GET", f"//host/{host}", who="cloud:service")
        assert reply.status == 200, reply
        return msgspec.json.decode(reply.raw, type=HostState)

    def report(self, host: str, **fields: Any) -> None:
        """Send a host report, which by default confirms the whole desired state."""
        if "version" not in fields:
            state = self.state(host)
            fields = {
                "version": state.version,
                "ports": [p.id for n in state.networks for p in n.ports if p.host == host],
                "routers": [router.id for router in state.routers],
                **fields,
            }
        fields.setdefault("tunnel_address", f"192.0.2.{len(host)}")
        reply = self.call("POST", f"//host/{host}", fields, who="cloud:service")
        assert reply.status == 204, reply

    def host(self, name: str = "node1") -> str:
        """Register a host with a fresh report and return its name."""
        self.report(name, version="", physical={"public": "br"})
        return name
