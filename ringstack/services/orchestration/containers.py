"""Object store client for stacks.

It accesses the project's containers over HTTP with a project member's token.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection
from typing import Any, Protocol, TypedDict
from urllib.parse import quote, unquote, urlsplit

from core.errors import NotFound, Refused, Unavailable
from core.http.client import Reply

TEMPLATE_BYTES_MAX = 1 << 20
ORIGIN = re.compile(r"https?://(\[[^/\]]+\]|[^/:]+)(?::([0-9]+))?(?=/)")


# Returns a token for a project ID and a user ID.
TokenOf = Callable[[str, str], Awaitable[str]]


class Owner(TypedDict):
    """The project and user for which a request is made. A stack's row has these keys."""

    project_id: str
    user_id: str


class Caller(Owner):
    """An API caller. `is_narrow` is True for a trust or a credential with access rules."""

    is_narrow: bool


class HttpClient(Protocol):
    """HTTP client interface, as implemented by `core.http.client.Client`."""

    async def call(
        self, method: str, path: str, body: Any = None, *, headers: dict[str, str] | None = None
    ) -> Reply:
        """Send one request. Raises Unavailable if there is no response."""


class Containers:
    """Client for a stack's containers.

    `url` is the object store's public URL. In a cluster, `node_hosts` returns the hosts of all
    nodes, because a template's URL may name any of them.
    """

    def __init__(
        self,
        caller: HttpClient,
        token_of: TokenOf,
        url: str,
        node_hosts: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._client, self._token_of, self.url = caller, token_of, url
        self._node_hosts = node_hosts

    def own_url_of(self, stack: Owner, url: str) -> str | None:
        """Return `SELF.URL/CONTAINER/OBJECT` for an S3 or Swift URL of this cloud, or else None."""
        match = ORIGIN.match(url)
        if match is None:
            return None
        origin, host, path = match[0], match[1].strip("[]"), url[match.end() :]
        account_path = f"/v1/{account_of(stack)}/"
        in_account, hosts = path.startswith(account_path), self._node_hosts()
        has_own_port = (match[2] or "") == str(urlsplit(self.url).port or "")
        # The account's name identifies this cloud at any address.
        if (
            origin != self.url
            and not (hosts and in_account)
            and not (host in hosts and has_own_port)
        ):
            return None
        return f"{self.url}/{path.removeprefix(account_path if in_account else '/')}"

    async def request(
        self,
        stack: Owner,
        method: str,
        path: str,
        body: bytes = b"",
        headers: dict[str, str] | None = None,
    ) -> Reply:
        """Send a request under the account of a stack's project.

        Statuses 404, 409, 412 and 416 are returned instead of raised.

        Raises:
            Refused: The request was rejected, or the credential is restricted.
            Unavailable: The object store failed.
        """
        return await self._send(stack, method, f"/v1/{account_of(stack)}/{path}", body, headers)

    async def configure(self, stack: Owner, bucket: str, setting: str, document: str) -> None:
        """Set a bucket's S3 subresource, such as `policy`, or delete it if `document` is empty.

        Raises:
            NotFound, Refused, Unavailable: The request failed.
        """
        method, target = "PUT" if document else "DELETE", f"/{path_of(bucket)}?{setting}"
        reply = await self._send(stack, method, target, document.encode(), None)
        if reply.status >= 300:
            raise (NotFound if reply.status == 404 else Refused)("Refused", _error_text(reply))

    async def has_policy(self, stack: Owner, bucket: str) -> bool:
        """Return True if the bucket exists and has a policy. Raises Refused or Unavailable."""
        return (
            await self._send(stack, "GET", f"/{path_of(bucket)}?policy", b"", None)
        ).status < 300

    async def _send(
        self, stack: Owner, method: str, target: str, body: bytes, headers: dict[str, str] | None
    ) -> Reply:
        if stack.get("is_narrow"):
            raise Refused(
                "Forbidden",
                "Objects cannot be read with a trust or with credentials that have access rules.",
            )
        token = await self._token_of(stack["project_id"], stack["user_id"])
        request_headers = {"X-Auth-Token": token, **(headers or {})}
        reply = await self._client.call(method, target, body, headers=request_headers)
        if reply.status < 300 or reply.status in {404, 409, 412, 416}:
            return reply
        text = _error_text(reply)
        if reply.status >= 500 and reply.status != 501:
            raise Unavailable("Neighbour", text)
        raise Refused("Refused", text)

    async def fetch_template(self, stack: Owner, url: str) -> str:
        """Fetch a template from an object in the stack's project.

        The `aws` command uploads large and nested templates there.

        Raises:
            Refused: The URL is invalid, or the object is missing or too large.
            Unavailable: The object store failed.
        """
        try:
            parts = urlsplit(url)
        except ValueError:
            raise Refused("BadAddress", "TemplateURL is not a valid URL") from None
        path = unquote(parts.path).strip("/")
        is_own = parts.netloc == urlsplit(self.url).netloc or parts.hostname in self._node_hosts()
        if not is_own or "/" not in path:
            text = (
                f"TemplateURL must be {self.url}/BUCKET/KEY and refer to an object in this project"
            )
            raise Refused("BadAddress", text)
        range_header = {"Range": f"bytes=0-{TEMPLATE_BYTES_MAX}"}
        reply = await self.request(stack, "GET", quote(path), headers=range_header)
        if reply.status == 416:  # The object is empty.
            return ""
        if reply.status >= 400:
            raise Refused("NoObject", f"S3 error: there is no object {path[:200]}")
        if len(reply.body) > TEMPLATE_BYTES_MAX:
            raise Refused("TooLong", f"the template is longer than {TEMPLATE_BYTES_MAX} bytes")
        return reply.body.decode(errors="replace")


def _error_text(reply: Reply) -> str:
    text = reply.body.decode(errors="replace")
    s3_error = re.search(r"<Message>(.*?)</Message>", text)
    return f"{(s3_error[1] if s3_error else text)[:200].strip()} (HTTP {reply.status})"


def account_of(stack: Owner) -> str:
    """Return the object store account of a stack's project."""
    return f"AUTH_{stack['project_id']}"


def path_of(container: str) -> str:
    """Percent-encode a container name for use in a path."""
    return quote(container, safe="")
