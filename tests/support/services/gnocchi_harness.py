"""Harness for the Metric API alone.

As in Gnocchi's own tests, clients identify themselves by basic auth name or by proxy headers.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from base64 import b64decode
from collections.abc import Awaitable
from pathlib import Path
from typing import Any, TypeVar

from authd.assignment.owners import is_owner_active
from core.api.fault import unauthorized
from core.api.in_process_client import InProcessClient
from core.api.server import ApiServer
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.http.server import Request
from core.sql.schema_upgrade import migrate
from ringstack.services.telemetry.local_measures import LocalMeasures
from ringstack.services.telemetry.metrics.app import API
from ringstack.services.telemetry.metrics.defaults import insert_defaults
from ringstack.services.telemetry.metrics.rules import RULES
from ringstack.services.telemetry.migrations import SCHEMA
from ringstack.services.telemetry.points import MemoryPoints
from ringstack.services.telemetry.service import Service
from tests.support.databases import open_database
from tests.support.services.identity_harness import FakeClockEnv, Reply, reply_of
from tests.support.task_cleanup import cancel_tasks_and_close

T = TypeVar("T")


async def identity_from_headers(request: Request) -> Identity | None:
    """Trust the identity that a request claims; `admin` is an administrator."""
    user = request.header("x-user-id") or ""
    project = request.header("x-project-id") or ""
    roles = (request.header("x-roles") or "member").split(",")
    kind, _, secret = (request.header("authorization") or "").partition(" ")
    if kind.lower() == "basic" and not user:
        try:
            user = b64decode(secret).decode().partition(":")[0]
        except ValueError:
            raise unauthorized() from None
        roles = ["admin" if user == "admin" else "member"]
    return Identity(user_id=user, project_id=project, roles=tuple(roles)) if user else None


async def no_roles(*_: object) -> frozenset[str]:
    """Return no roles, because these tests use no delegation."""
    return frozenset()


class GnocchiHarness:
    """A new Metric service with in-memory measures; send requests with `call_api`."""

    def __init__(self, directory: Path, url: str = "") -> None:
        self.loop = asyncio.new_event_loop()
        self.env = FakeClockEnv()
        self.database = open_database(directory, url, schemas=(SCHEMA,))
        self.points = MemoryPoints()
        self.service = Service(
            self.env,
            self.database,
            Policy(RULES, directory / "metric.yaml"),
            "localhost",
            Policy((), directory / "alarming.yaml"),
            Policy((), directory / "prometheus.yaml"),
            LocalMeasures(self.points),
            InProcessClient(),
            no_roles,
            is_owner_active,
        )
        self.app = API.create_app(self.service, identity_from_headers, "http://cloud.test:5000")

        self.run(migrate(self.database, SCHEMA))
        self.run(insert_defaults(self.service))

    def run(self, coroutine: Awaitable[T]) -> T:
        """Run a coroutine in the harness's event loop."""
        return self.loop.run_until_complete(coroutine)

    def close(self) -> None:
        """Close the database and the event loop."""
        self.run(cancel_tasks_and_close(self.database))
        self.loop.close()

    def call_api(
        self, method: str, path: str, body: Any = None, who: str = "ann", **headers: str
    ) -> Reply:
        """Send a request below /v1 as user `who` of project `of-<who>`; `root` is an admin."""
        address, _, query = path.partition("?")
        data = b"" if body is None else json.dumps(body).encode()
        sent = {
            "host": "cloud.test:5000",
            "accept": "application/json",
            "content-type": "application/json",
            "x-user-id": who,
            "x-project-id": f"of-{who}",
            "x-roles": "admin" if who == "root" else "member",
            **{name.replace("_", "-"): value for name, value in headers.items()},
        }
        encoded = {name.encode(): value.encode() for name, value in sent.items()}
        request = Request(method, f"/metric/v1{address}", query, encoded)
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        return reply_of(self.run(self.app.handle(request)))


async def gabbi(server: ApiServer, python: Path, directory: str | Path, **variables: str) -> str:
    """Run a directory's gabbi tests against a server and return their output.

    `{url}` in an environment variable's value is replaced by the server's URL.
    """
    port = await server.listen("127.0.0.1", 0)
    url = f"http://127.0.0.1:{port}/metric"
    variables = {name: value.format(url=url) for name, value in variables.items()}
    process = await asyncio.create_subprocess_exec(
        python,
        Path(__file__).parents[2] / "api" / "metric_gabbi.py",
        env={**os.environ, "PYTHONPATH": "", "URL": url, "DIRECTORY": str(directory), **variables},
        stderr=asyncio.subprocess.PIPE,
    )
    _, output = await process.communicate()
    await server.stop(0.05)
    text = output.decode()
    sys.stdout.write(text[-20_000:])
    return text
