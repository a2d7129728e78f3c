"""Requests that one API of this process passes on to another: the deprecated parts of Compute that only stand before its neighbours.

The caller comes along as who he has proved to be at the first door, so nothing is sealed, sent or verified again. The other API has
transactions of its own: it must not be asked inside one that writes.
"""

from __future__ import annotations

from typing import Any

import msgspec

from core.api.app import App
from core.api.context import RequestContext
from core.api.fault import JSON
from core.api.microversion import HEADER
from core.http.message import Request
from core.rpc.service_server import CALLER, whole


class InProcessClient:
    """The APIs of this process, by prefix. They are added when all of them are there."""

    def __init__(self) -> None:
        self._apps: dict[str, App] = {}

    def add(self, *apps: App) -> None:
        """These can be asked from now on."""
        self._apps |= {app.prefix: app for app in apps}

    def has(self, prefix: str) -> bool:
        """Whether an API is among them."""
        return prefix in self._apps

    async def ask(
        self,
        context: RequestContext,
        method: str,
        target: str,
        body: Any = None,
        *,
        content_type: str = JSON[1],
        version: str = "",
    ) -> tuple[int, Any]:
        """One request (`/network/v2.0/ports?…`) with a caller's rights: status, and the answer's JSON if it has one.

        `version`: the microversion that it needs (`volume 3.42`).
        """
        path, _, query = target.partition("?")
        data = b"" if body is None else msgspec.json.encode(body)
        headers = {b"content-type": content_type.encode(), b"accept": JSON[1].encode()}
        if version:
            headers[HEADER.encode()] = version.encode()
        request = Request(method, path, query, headers)
        request.context[CALLER] = context.identity
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        app = self._apps.get("/" + path.split("/")[1])
        if app is None:
            return 404, None
        response = await app.handle(request)
        answer = await whole(response)
        return response.status, msgspec.json.decode(answer) if answer else None
