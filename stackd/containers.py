"""Containers of a stack's project on the object store, asked for as a member of that project asks: over HTTP, with a token that says for whom."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Protocol
from urllib.parse import quote, unquote, urlsplit

from core.api.client import Reply
from core.errors import Refused, Unavailable
from core.sql.rows import Row

TEMPLATE_BYTES_MAX = 1 << 20


TokenOf = Callable[[str, str], Awaitable[str]]  # for a project and a user of it


class Caller(Protocol):
    """`core.api.client.Client`, or what stands for it."""

    async def call(
        self, method: str, path: str, body: Any = None, *, headers: dict[str, str] | None = None
    ) -> Reply:
        """One request. Raises Unavailable."""


class Containers:
    """`url`: where clients find the object store."""

    def __init__(self, caller: Caller, token_of: TokenOf, url: str) -> None:
        self._caller, self._token_of, self.url = caller, token_of, url

    async def ask(
        self,
        stack: Row,
        method: str,
        path: str,
        body: bytes = b"",
        headers: dict[str, str] | None = None,
    ) -> Reply:
        """One request below the account of a stack's project; 404, 409, 412 and 416 are answers. Raises Refused, Unavailable."""
        if stack.get("is_narrow"):
            raise Refused("Forbidden", "credentials with access rules and trusts read no objects")
        token = await self._token_of(stack["project_id"], stack["user_id"])
        target = f"/v1/{account_of(stack)}/{path}"
        sent = {"X-Auth-Token": token, **(headers or {})}
        reply = await self._caller.call(method, target, body, headers=sent)
        if reply.status < 300 or reply.status in {404, 409, 412, 416}:
            return reply
        text = f"{reply.body.decode(errors='replace')[:200].strip()} (HTTP {reply.status})"
        if reply.status >= 500 and reply.status != 501:
            raise Unavailable("Neighbour", text)
        raise Refused("Refused", text)

    async def text(self, stack: Row, url: str) -> str:
        """The template that an object of the project is: the `aws` command puts long ones, and those of stacks within, there. Raises Refused, Unavailable."""
        try:
            parts = urlsplit(url)
        except ValueError:
            raise Refused("BadAddress", "TemplateURL is no URL") from None
        path = unquote(parts.path).strip("/")
        if parts.netloc != urlsplit(self.url).netloc or "/" not in path:
            text = f"TemplateURL must be {self.url}/BUCKET/KEY, of this project"
            raise Refused("BadAddress", text)
        span = {"Range": f"bytes=0-{TEMPLATE_BYTES_MAX}"}
        reply = await self.ask(stack, "GET", quote(path), headers=span)
        if reply.status == 416:  # it has no first byte
            return ""
        if reply.status >= 400:
            raise Refused("NoObject", f"S3 error: there is no object {path[:200]}")
        if len(reply.body) > TEMPLATE_BYTES_MAX:
            raise Refused("TooLong", f"the template is longer than {TEMPLATE_BYTES_MAX} bytes")
        return reply.body.decode(errors="replace")


def account_of(stack: Row) -> str:
    """The account of a stack's project."""
    return f"AUTH_{stack['project_id']}"


def path_of(container: str) -> str:
    """A container's name as it stands in a path."""
    return quote(container, safe="")
