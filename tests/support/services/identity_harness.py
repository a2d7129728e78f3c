"""In-process identity harness with real routes, real SQL and an adjustable clock."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any, NamedTuple, TypeVar
from urllib.parse import urlsplit

from authd.app import API, load_service
from authd.authentication import authenticator
from authd.bootstrap import BootstrapPlan, bootstrap
from authd.migrations import SCHEMA
from authd.rules import RULES
from authd.service import Service
from core.api.app import App
from core.auth import keyring as keys
from core.auth.keyring import Keyring
from core.auth.policy import Policy
from core.env import Env
from core.http.server import Request, Response
from core.real import RealEnv
from core.service.context import CatalogEntry
from core.settings.identity import IdentitySettings
from core.sql.database import Database
from core.sql.schema_upgrade import migrate
from tests.support.databases import open_database
from tests.support.task_cleanup import cancel_tasks_and_close

ANY_PASSWORD = ".*"  # Most tests use short passwords.
ADMIN_PASSWORD = "admin-secret"
DEMO_PASSWORD = "demo-secret"
ADMIN_PROJECT = "a" * 32
ADDRESS = "http://cloud.test:5000"
T = TypeVar("T")


class FakeClockEnv(RealEnv):
    """The real environment with a clock that tests can advance."""

    def __init__(self) -> None:
        super().__init__(2)
        self.ahead_us = 0
        # Coroutines to run before the next offloaded call.
        self.meanwhile: list[Coroutine[Any, Any, Any]] = []

    async def offload(self, function: Callable[[], T], *, idle: bool = False) -> T:
        while self.meanwhile:
            await self.meanwhile.pop()
        return await super().offload(function, idle=idle)

    def wall_us(self) -> int:
        return super().wall_us() + self.ahead_us

    def advance(self, seconds: float) -> None:
        self.ahead_us += int(seconds * 1e6)


class Reply(NamedTuple):
    """An HTTP response with its decoded and raw body."""

    status: int
    headers: dict[str, str]
    body: Any
    raw: bytes


async def open_service(
    env: Env,
    database: Database,
    keyring: Keyring,
    *,
    policy_file: Path,
    federation_file: Path,
    settings: IdentitySettings | None = None,
) -> Service:
    """Migrate the tables and return an identity service that is not yet bootstrapped."""
    await migrate(database, SCHEMA)
    return await load_service(
        env,
        database,
        Policy(RULES, policy_file),
        "node1",
        keyring,
        settings=settings or IdentitySettings(password_regex=ANY_PASSWORD),
        federation_file=federation_file,
    )


def create_app(service: Service, address: str) -> App:
    """Return the Identity API with token authentication."""
    return API.create_app(service, authenticator(service, API.service_type, API.prefix), address)


def basic_catalog(identity_url: str, object_url: str) -> list[CatalogEntry]:
    """Return the catalog of a cloud that has only the identity service and the object store."""
    return [
        CatalogEntry("identity", "keystone", identity_url),
        CatalogEntry("object-store", "swift", object_url),
    ]


class IdentityHarness:
    """A harness for the Identity API that issues admin and demo tokens on demand."""

    def __init__(
        self, directory: Path, url: str = "", settings: IdentitySettings | None = None
    ) -> None:
        self.directory = directory
        self.loop = asyncio.new_event_loop()
        self.env = FakeClockEnv()
        self.database = open_database(directory, url, schemas=(SCHEMA,))
        self.policy_file = directory / "policy" / "identity.yaml"
        keys.create(directory / "keys", self.env)
        self.keyring = Keyring(directory / "keys")
        self.keyring.load()
        self.authority: Service = self.run(
            open_service(
                self.env,
                self.database,
                self.keyring,
                policy_file=self.policy_file,
                federation_file=directory / "federation.yaml",
                settings=settings,
            )
        )
        self.plan = BootstrapPlan(
            admin_name="admin",
            admin_password=ADMIN_PASSWORD,
            admin_project_name="admin",
            admin_project_id=ADMIN_PROJECT,
            access_key="ROOT" * 5,
            secret_key="root-secret",
            demo_password=DEMO_PASSWORD,
            region="us-east-1",
            catalog=basic_catalog(
                f"{ADDRESS}/identity", "http://cloud.test:8080/v1/AUTH_$(project_id)s"
            ),
        )
        self.run(bootstrap(self.authority, self.plan))
        self.app = create_app(self.authority, ADDRESS)
        self._tokens: dict[str, str] = {}
        self.peer = ""  # Source address of requests.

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

    def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        token: str | None = None,
        headers: dict[str, str] | None = None,
        raw: bytes | None = None,
    ) -> Reply:
        """Send a request to a path below /identity; `token=None` sends no token."""
        return self.run(self.acall(method, path, body, token=token, headers=headers, raw=raw))

    async def acall(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        token: str | None = None,
        headers: dict[str, str] | None = None,
        raw: bytes | None = None,
    ) -> Reply:
        """Send a request asynchronously; see `call`."""
        parts = urlsplit(path)
        data = raw if raw is not None else (b"" if body is None else json.dumps(body).encode())
        request_headers = {b"host": b"cloud.test:5000", b"content-type": b"application/json"}
        if token is not None:
            request_headers[b"x-auth-token"] = token.encode()
        for name, value in (headers or {}).items():
            request_headers[name.lower().encode()] = value.encode()
        request = Request(method, "/identity" + parts.path, parts.query, request_headers)
        request.peer = self.peer
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        return reply_of(await self.app.handle(request))

    def admin(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        """Send a request as the admin, scoped to the admin project."""
        return self.call(method, path, body, token=self.token("admin"), **options)

    def demo(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        """Send a request as the demo user, a member of the project `demo`."""
        return self.call(method, path, body, token=self.token("demo"), **options)

    def token(self, caller: str) -> str:
        """Return a token for `admin` or `demo`, or the admin's `system` or `domain` token."""
        if caller not in self._tokens:
            password = DEMO_PASSWORD if caller == "demo" else ADMIN_PASSWORD
            scope = {
                "admin": {"project": {"id": ADMIN_PROJECT}},
                "system": {"system": {"all": True}},
                "domain": {"domain": {"id": "default"}},
            }.get(caller, {"project": {"name": "demo", "domain": {"id": "default"}}})
            name = "demo" if caller == "demo" else "admin"
            self._tokens[caller] = self.login(name, password, scope).headers["x-subject-token"]
        return self._tokens[caller]

    def login(self, name: str, password: str, scope: Any = None, domain: str = "default") -> Reply:
        """POST /v3/auth/tokens with a password."""
        user = {"name": name, "domain": {"id": domain}, "password": password}
        auth: dict[str, Any] = {
            "identity": {"methods": ["password"], "password": {"user": user}},
        }
        if scope is not None:
            auth["scope"] = scope
        return self.call("POST", "/v3/auth/tokens", {"auth": auth})

    def create(self, kind: str, **attributes: Any) -> dict[str, Any]:
        """Create a resource, such as a project or user, as the admin and return it."""
        plural = kind[:-1] + "ies" if kind.endswith("y") else kind + "s"
        reply = self.admin("POST", f"/v3/{plural}", {kind: attributes})
        assert reply.status == 201, reply
        resource: dict[str, Any] = reply.body[kind]
        return resource


def reply_of(response: Response) -> Reply:
    """Convert a response to a `Reply`, decoding any JSON body."""
    raw = response.body
    assert isinstance(raw, bytes)
    headers = {name.lower(): value for name, value in response.headers}
    kind = headers.get("content-type", "")
    return Reply(response.status, headers, json.loads(raw) if "json" in kind and raw else None, raw)
