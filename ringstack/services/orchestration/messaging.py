"""Client of the queue service for stacks: Zaqar, SQS and SNS with a project member's token."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import msgspec

from authd.stack_users import StackUsers
from core.errors import Conflict, NotFound, Refused, RingstackError, Unavailable
from core.http.client import Reply
from core.http.message import Request
from core.observability.request_scope import current_request_id
from core.rpc import queue_wire
from core.rpc.queue_client import QueueClient
from ringstack.services.orchestration.containers import HttpClient, Owner, TokenOf

ZAQAR = "/messaging/v2"
SHARED_FORMAT = 5  # Older nodes lack the resource types, and do not confine stack users.
OLD_FORMAT = (
    f"Queues and topics need shared format {SHARED_FORMAT}. The operator must finish upgrading "
    "all nodes."
)
API_BY_PREFIX = {"/messaging": queue_wire.ZAQAR, "/sqs": queue_wire.SQS, "/sns": queue_wire.SNS}
# Zaqar hides a client's own messages unless it sends `echo=true`.
CLIENT_ID = "7f0c5a52-3b1e-4c7d-9a66-5d8e2f41b903"
JSON_PATCH = "application/openstack-messaging-v2.0-json-patch"
OWNER_KEY = "_stack_resource"  # The metadata key that marks a Zaqar queue as created by a stack.
MISSING_CODES = frozenset({"QueueDoesNotExist", "NotFound", "ResourceNotFound"})


@dataclass(frozen=True)
class DaemonClient:
    """A client that passes requests to the queue daemon as if they had arrived at `api_url`.

    SQS derives the URLs of queues from the scheme and the host of a request.
    """

    client: QueueClient
    api_url: str

    async def call(
        self, method: str, path: str, body: Any = None, *, headers: dict[str, str] | None = None
    ) -> Reply:
        """Send one request to the API that the first part of the path selects."""
        site, (path, _, query) = urlsplit(self.api_url), path.partition("?")
        fields = {"Host": site.netloc, **(headers or {})}
        encoded = {name.lower().encode(): value.encode() for name, value in fields.items()}
        request, prefix = Request(method, path, query, encoded), "/" + path.split("/")[1]
        request.scheme, request.peer = site.scheme, "127.0.0.1"
        request.context["id"] = current_request_id()
        response = await self.client.relay(API_BY_PREFIX[prefix], request, body or b"", prefix)
        assert isinstance(response.body, bytes)
        reply_headers = {name.lower(): value for name, value in response.headers}
        return Reply(response.status, reply_headers, response.body)


@dataclass(frozen=True)
class Messaging:
    """The three APIs of the queue service, and the identities that stacks need for them.

    Each call raises NotFound or Conflict for those responses, Unavailable if a retry may succeed,
    and Refused otherwise.
    """

    client: HttpClient | None  # None if the queue service is disabled.
    token_of: TokenOf
    account_of: Callable[[str], Awaitable[str]]  # Returns a project's twelve-digit AWS account.
    users: StackUsers
    api_url: str  # The public URL of the API port.
    identity_url: str
    is_format_active: Callable[[], bool] = lambda: True  # Tests `SHARED_FORMAT`.

    async def zaqar(self, owner: Owner, method: str, path: str, body: Any = None) -> Any:
        """Call Zaqar below `/v2/queues`, and return the JSON response or None."""
        is_patch = method == "PATCH" and isinstance(body, list)
        headers = {"Client-ID": CLIENT_ID}
        headers["Content-Type"] = JSON_PATCH if is_patch else "application/json"
        data = b"" if body is None else msgspec.json.encode(body)
        reply = await self._call(owner, method, f"{ZAQAR}/queues{path}", data, headers)
        if reply.status < 300:
            return reply.json()
        raise _error(reply, (reply.json() or {}).get("description"), is_missing=reply.status == 404)

    async def post(self, owner: Owner, queue: str, bodies: list[Any], ttl_s: int) -> None:
        """Post messages to a Zaqar queue, which is created if it is missing."""
        messages = [{"body": body, "ttl": ttl_s} for body in bodies]
        await self.zaqar(owner, "POST", f"{queue_path(queue)}/messages", {"messages": messages})

    async def sqs(self, owner: Owner, action: str, **parameters: Any) -> dict[str, Any]:
        """Call an SQS action with the JSON protocol, and return its result."""
        headers = {"Content-Type": "application/x-amz-json-1.0"}
        headers["X-Amz-Target"] = f"AmazonSQS.{action}"
        reply = await self._call(owner, "POST", "/sqs/", msgspec.json.encode(parameters), headers)
        document: dict[str, Any] = reply.json() or {}
        if reply.status < 300:
            return document
        code = str(document.get("__type")).rpartition("#")[2]
        raise _error(reply, document.get("message"), is_missing=code in MISSING_CODES)

    async def sns(self, owner: Owner, action: str, **parameters: Any) -> Any:
        """Call an SNS action with the query protocol, and return its result.

        A list parameter has maps or strings as its members. `Attributes` is a map of strings.
        """
        form = urlencode({"Action": action, "Version": "2010-03-31", **_flatten(parameters)})
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        reply = await self._call(owner, "POST", "/sns/", form.encode(), headers)
        document = parse_xml(reply.body)
        if reply.status < 300:
            return document.get(f"{action}Result") or {}
        error = document.get("Error") or {}
        raise _error(reply, error.get("Message"), is_missing=error.get("Code") in MISSING_CODES)

    def require_enabled(self) -> HttpClient:
        """Return the HTTP client. Raises Refused if the queue service cannot be used."""
        if self.client is None:
            raise Refused("Disabled", "The messaging service is disabled.")
        if not self.is_format_active():
            raise Refused("OldFormat", OLD_FORMAT)
        return self.client

    async def _call(
        self, owner: Owner, method: str, path: str, body: bytes, headers: dict[str, str]
    ) -> Reply:
        client = self.require_enabled()
        token = await self.token_of(owner["project_id"], owner["user_id"])
        return await client.call(method, path, body, headers={"X-Auth-Token": token, **headers})


def queue_path(name: str) -> str:
    """Return the path of a Zaqar queue below `/v2/queues`."""
    return "/" + quote(name, safe="")


def parse_xml(body: bytes) -> dict[str, Any]:
    """Convert an XML response of this cloud to maps, lists (of `member` or `entry`) and strings.

    The result is empty if the body is not XML.
    """
    import xml.etree.ElementTree as ET  # Imported late, to save memory in an idle cloud.

    def convert(element: ET.Element) -> Any:
        children = [(child.tag.rpartition("}")[2], convert(child)) for child in element]
        if children and children[0][0] in {"member", "entry"}:
            return [value for _, value in children]
        return dict(children) or element.text or ""

    try:
        return dict(convert(ET.fromstring(body)))  # noqa: S314
    except ET.ParseError:
        return {}


def _flatten(parameters: Mapping[str, Any]) -> dict[str, str]:
    fields: dict[str, str] = {}
    for name, value in parameters.items():
        if isinstance(value, dict):
            for number, (key, text) in enumerate(value.items(), 1):
                fields |= {f"{name}.entry.{number}.key": key, f"{name}.entry.{number}.value": text}
        elif isinstance(value, list):
            for number, member in enumerate(value, 1):
                prefix = f"{name}.member.{number}"
                if isinstance(member, dict):
                    fields |= {f"{prefix}.{key}": text for key, text in member.items()}
                else:
                    fields[prefix] = member
        else:
            fields[name] = value
    return fields


def _error(reply: Reply, message: str | None, *, is_missing: bool) -> RingstackError:
    text = f"{message or reply.body.decode(errors='replace')[:200].strip()} (HTTP {reply.status})"
    if is_missing:
        return NotFound("NotFound", text)
    if reply.status == 409:
        return Conflict("Conflict", text)
    is_throttled = reply.status == 429 or "retry-after" in reply.headers
    if is_throttled or (reply.status >= 500 and reply.status != 501):
        return Unavailable("Neighbour", text)
    return Refused("Refused", text)
