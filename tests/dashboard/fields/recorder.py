"""Form submission that records the console's API calls and then restores the cloud's state."""

from __future__ import annotations

import copy
import re
import shutil
import sqlite3
from pathlib import Path
from typing import Any, NamedTuple, cast
from urllib.parse import urlencode, urlsplit

from urllib3 import encode_multipart_formdata

from core.http.message import Request, Response
from core.rpc.service_server import read_response_body
from ringstack.dashboard.app import Console
from tests.dashboard.fields.forms import Form, Values
from tests.dashboard.fields.samples import DIRECTORY, UPLOAD_NAME
from tests.support.services.console_harness import (
    ADDRESS,
    TOKEN_COOKIE,
    ConsoleHarness,
    ConsoleUser,
)

ID = re.compile(r"[0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12}")
TOKEN_HEADERS = {"x-auth-token", "x-subject-token"}


class Exchange(NamedTuple):
    """The response to a form, and the calls that the console made for it."""

    status: int
    text: str
    calls: list[str]


class Recorder:
    """A frozen cloud: its clock and workers are stopped, and `restore` undoes every change."""

    def __init__(self, harness: ConsoleHarness, user: ConsoleUser, directory: Path) -> None:
        assert harness.ring is not None
        self._harness, self._token, self._calls = harness, user.token, list[str]()
        self._directory = directory
        harness.run(harness.stop_workers())
        now_us = harness.env.wall_us()
        vars(harness.env)["wall_us"] = lambda: now_us
        env, objects = copy.copy(harness.env), cast("Any", self)
        vars(env)["random_bytes"] = lambda count: b"x" * count  # For generated passwords.
        self._console = Console(
            harness.console_context._replace(env=env, apis=self._call_api, objects=objects)
        )
        self._database = sqlite3.connect(directory / "cloud.db")
        self._database.execute("PRAGMA synchronous=OFF")
        self._saved_database = sqlite3.connect(":memory:")
        self._database.backup(self._saved_database)
        self._known_ids = set(ID.findall("".join(self._saved_database.iterdump())))
        self._ring, self._saved_ring = harness.ring.installation.ring, directory / "saved-ring"
        shutil.copytree(self._ring, self._saved_ring)
        self._saved_tables = [
            (table, copy.deepcopy(table))
            for owner in (harness.store.model, harness.volumes, harness.authority.revoked)
            for table in vars(owner).values()
            if isinstance(table, dict | set)
        ]

    def restore(self) -> None:
        """Restore the database, the ring, objects, queues, volumes and the revoked tokens."""
        self._harness.queues.close()
        self._saved_database.backup(self._database)
        shutil.copytree(self._saved_ring, self._ring, dirs_exist_ok=True)
        for table, saved in self._saved_tables:
            table.clear()
            table.update(copy.deepcopy(saved))

    def close(self) -> None:
        """Close the connections to the database."""
        self._database.close()
        self._saved_database.close()

    def submit(self, form: Form, values: Values) -> Exchange:
        """Submit a form without following a redirect. A file field's value is the content."""
        url = urlsplit(form.url)
        pairs = [
            (name, value.replace(DIRECTORY, str(self._directory)))
            for name, items in values.items()
            for value in items
        ]
        query, body, content_type = url.query, urlencode(pairs).encode(), ""
        if form.method == "GET":
            query, body = body.decode(), b""
        elif form.is_multipart:
            files = {name for name, field in form.fields.items() if field.kind == "file"}
            body, content_type = encode_multipart_formdata(
                [
                    (name, (UPLOAD_NAME, text) if name in files and text else text)
                    for name, text in pairs
                ]
            )
        headers = {"host": urlsplit(ADDRESS).netloc, "origin": ADDRESS}
        headers |= {"cookie": f"{TOKEN_COOKIE}={self._token}", "content-type": content_type}
        encoded = {name.encode(): value.encode() for name, value in headers.items()}
        self._calls = []
        request = _with_body(Request(form.method, url.path, query, encoded), body)
        response = self._harness.run(self._console.handle(request))
        text = self._harness.run(read_response_body(response)).decode("utf-8", "replace")
        return Exchange(response.status, text, self._calls)

    async def _call_api(self, request: Request) -> Response:
        body = await request.body.read_all(1 << 20)
        headers = {name.decode(): value.decode() for name, value in request.headers.items()}
        self._record(request.method, f"{request.path}?{request.query}", headers, body)
        unread = Request(request.method, request.path, request.query, request.headers)
        return await self._harness.console_context.apis(_with_body(unread, body))

    async def call(
        self, method: str, path: str, body: bytes = b"", *, headers: dict[str, str]
    ) -> Any:
        """Record a request to the object store, and send it."""
        self._record(method, path, headers, body)
        return await self._harness.store.call(method, path, body, headers=headers)

    def _record(self, method: str, target: str, headers: dict[str, str], body: bytes) -> None:
        recorded = sorted(item for item in headers.items() if item[0].lower() not in TOKEN_HEADERS)
        call = f"{method} {target} {recorded} {body.decode()}"
        self._calls.append(ID.sub(lambda id_: id_[0] if id_[0] in self._known_ids else "NEW", call))


def _with_body(request: Request, body: bytes) -> Request:
    request.body.length = len(body)
    if body:
        request.body.feed(body)
    request.body.finish()
    return request
