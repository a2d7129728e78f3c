"""An in-process cloud with real identities, for tests that span the APIs of several services."""

from __future__ import annotations

import asyncio
import json
import uuid
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

import msgspec
import sqlalchemy as sa

from authd import revocations
from authd.identity_api import IamActions, IdentityAPI
from authd.token.lookups import Lookups
from core.auth import identity_wire as wire
from core.auth.identity_client import IdentityLink
from core.data_format import SHARED_FORMAT_MAX
from core.errors import Refused
from core.format_record import write_formats
from core.http.message import Request
from core.installation import Installation
from core.rpc.service_server import read_response_body
from core.shared_format import FormatState
from ringstack.services.orchestration.messaging import parse_xml
from ringstack.services.queues.delivery.webhooks import Webhook
from ringstack.services.queues.delivery.worker import DeliveryWorker
from ringstack.services.telemetry.settings import FILE
from tests.support.services.console_harness import (
    POLL_INTERVAL_S,
    POLLS_MAX,
    ConsoleHarness,
    ConsoleUser,
)

PASSWORD = "correct horse battery"
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
SNS_URL = "http://cloud.test:8080"


class Reply(NamedTuple):
    """A response. `body` is decoded if it is JSON."""

    status: int
    headers: dict[str, str]
    body: Any


class InProcessLink(IdentityLink):
    """The identity client of the proxy and the queue daemon, with its caches but no socket."""

    def __init__(self, harness: ConsoleHarness) -> None:
        super().__init__(harness.env, "unused", b"", harness.authority.keyring)
        self._handlers = Lookups(harness.authority).handlers()
        self._synced.set()

    async def _call(self, operation: int, call: msgspec.Struct) -> tuple[int, bytes]:
        try:
            reply = await self._handlers[operation](msgspec.msgpack.encode(call))
        except Refused:
            reply = None
        return (wire.ABSENT, b"") if reply is None else (wire.OK, msgspec.msgpack.encode(reply))


class Tenants(ConsoleHarness):
    """All APIs behind `call`. `posted` has the bodies that each HTTP subscriber has received."""

    def __init__(self, directory: Path) -> None:
        (directory / "policy").mkdir()
        (directory / "policy" / FILE).write_text("webhooks: {allow: [127.0.0.1/32]}")
        formats = FormatState(active=SHARED_FORMAT_MAX, promised=SHARED_FORMAT_MAX)
        write_formats(Installation(directory), formats)
        super().__init__(directory, objects=True)
        self.link = self.store.authenticator._link = InProcessLink(self)
        self.identity = self.context.require(IdentityAPI)
        self.posted: dict[str, list[Any]] = {}
        self.call("", "GET", "/messaging/")  # Starts the queue daemon.
        self._admin = self.link.verify(ConsoleUser(self).token)
        for task in self._loops:  # Only jobs run, so that no loop acts on the rows of `insert`.
            if task.get_coro().__qualname__ != "Worker.run_forever":
                task.cancel()
        daemon = self.queues.service
        daemon.site = SNS_URL
        daemon.workers.append(DeliveryWorker(daemon, self.store.authenticator, self._post))
        self._roles = {row["name"]: row["id"] for row in self.admin("GET", "roles")["roles"]}

    async def _post(self, url: str, webhook: Webhook) -> int:
        self.posted.setdefault(url, []).append(json.loads(webhook.body))
        return 200

    def call(
        self, token: str, method: str, target: str, body: Any = None, headers: Any = None
    ) -> Reply:
        """Send a request. A target that starts with `objects:` goes to the object port."""
        data = (
            body if isinstance(body, bytes) else b"" if body is None else json.dumps(body).encode()
        )
        fields = {"Host": "cloud.test", "Content-Type": "application/json"}
        fields |= {"Client-ID": str(uuid.UUID(int=1)), **(headers or {})}
        fields |= {"X-Auth-Token": token} if token else {}
        status, reply_headers, raw = self.run(self._send(method, target, data, fields))
        self.run(revocations.load_new(self.database, self.link.revoked))
        try:
            return Reply(status, reply_headers, json.loads(raw))
        except ValueError:
            return Reply(status, reply_headers, raw)

    async def _send(self, method: str, target: str, data: bytes, fields: dict[str, str]) -> Any:
        if target.startswith("objects:"):
            return await self.store.call(method, target[8:], data, headers=fields)
        path, _, query = target.partition("?")
        raw = {name.lower().encode(): value.encode() for name, value in fields.items()}
        request = Request(method, path, query, raw)
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        response = await self.console_context.apis(request)
        headers = {name.lower(): value for name, value in response.headers}
        return response.status, headers, await read_response_body(response)

    def ok(
        self, token: str, method: str, target: str, body: Any = None, headers: Any = None
    ) -> Any:
        """Return the body of a request that must succeed."""
        reply = self.call(token, method, target, body, headers)
        assert reply.status < 300, (method, target, reply)
        return reply.body

    def sns(self, token: str, action: str, headers: Any = None, **form: str) -> Any:
        """Return the result of an SNS action that must succeed."""
        data = urlencode({"Action": action, **form}).encode()
        reply = self.ok(token, "POST", "/sns/", data, FORM | (headers or {}))
        return parse_xml(reply).get(f"{action}Result")

    @property
    def admin_token(self) -> str:
        """A new token of the cloud's administrator, which no clock change expires."""
        return self.identity.tokens.issue(self._admin)

    def admin(self, method: str, path: str, body: Any = None) -> Any:
        """Call the Identity API as an administrator."""
        return self.ok(self.admin_token, method, f"/identity/v3/{path}", body)

    def create(self, kind: str, **attributes: Any) -> str:
        """Create a domain, a project or a user with a new name, and return its ID."""
        body = {kind: {"name": uuid.uuid4().hex[:12], **attributes}}
        return self.admin("POST", f"{kind}s", body)[kind]["id"]

    def assignment(self, project: str, user: str, role: str) -> str:
        """Return the path of a role assignment."""
        return f"projects/{project}/users/{user}/roles/{self._roles[role]}"

    def user(self, project: str, role: str = "member", domain: str = "default") -> tuple[str, str]:
        """Create a user with a role in a project, and return its ID and a token."""
        user = self.create("user", domain_id=domain, password=PASSWORD)
        self.admin("PUT", self.assignment(project, user, role))
        proof = {"user": {"id": user, "password": PASSWORD}}
        return user, self.log_in("password", proof, {"project": {"id": project}})

    def log_in(self, method: str, proof: Any, scope: Any = None) -> str:
        """Return a new token, or "" if the login is rejected."""
        auth = {"identity": {"methods": [method], method: proof}}
        body = {"auth": auth | ({"scope": scope} if scope else {})}
        reply = self.call("", "POST", "/identity/v3/auth/tokens?nocatalog", body)
        return reply.headers.get("x-subject-token", "")

    def iam(self, project: str, action: str, **parameters: Any) -> Any:
        """Run an IAM action as an administrator of the project."""
        return self.run(self.context.require(IamActions)(project, "admin", action, parameters))

    def stack(self, token: str, project: str, template: Any, **fields: Any) -> str:
        """Create a stack, and return its path once it is complete."""
        path, name = f"/orchestration/v1/{project}/stacks", f"s{uuid.uuid4().hex}"
        template = {"heat_template_version": "2018-08-31", **template}
        created = self.ok(token, "POST", path, {"stack_name": name, "template": template, **fields})
        path += f"/{name}/{created['stack']['id']}"
        self.until(lambda: "PROGRESS" not in self.ok(token, "GET", path)["stack"]["stack_status"])
        stack = self.ok(token, "GET", path)["stack"]
        assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
        return path

    def insert(self, table: sa.Table, **values: Any) -> None:
        """Store a row for a resource that needs a guest. Other required columns are empty."""
        for column in table.c:
            if not column.nullable and column.name not in values:
                is_json = isinstance(column.type, sa.JSON)
                values[column.name] = {} if is_json else column.type.python_type()

        async def insert() -> None:
            async with self.database.write() as db:
                await db.execute(sa.insert(table).values(values))

        self.run(insert())

    def until(self, condition: Any) -> None:
        """Let the services run until a condition holds."""
        for _ in range(POLLS_MAX):
            if condition():
                return
            self.run(asyncio.sleep(POLL_INTERVAL_S))
        raise AssertionError("the condition did not become true")

    def deliveries_to(self, url: str) -> list[Any]:
        """Wait until all outboxes are empty, and remove and return a subscriber's messages."""
        self.until(lambda: not self.queues.service.workers[-1]._drains)
        return self.posted.pop(url, [])
