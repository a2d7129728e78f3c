"""Per-request context of a console page, with API access using the user's token.

The console has no privileges of its own: a page can do only the same things as the user with any
other client.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import parse_qs, quote, unquote, urlencode

import msgspec

from core.env import Env
from core.errors import NotFound, Refused, RingstackError, Unavailable
from core.http.client import Client
from core.http.message import Body, Request, Response
from core.observability.request_scope import ACTOR, PARENT, TOKEN, Actor
from core.rpc.service_server import read_response_body
from ringstack.dashboard.form_body import Upload, parse_form
from ringstack.dashboard.login_links import LoginLinks
from ringstack.dashboard.session import Session

PREFIX = "/console"
FORM_BYTES_MAX = 512 * 1024  # Enough for 100 names of maximum length.
ERROR_MESSAGE_KEYS = (
    "message",
    "faultstring",
    "description",
    "error",
    "reason",
)  # Keys under which APIs put their error message.
JSON = "application/json"
Apis = Callable[[Request], Awaitable[Response]]


def encode_form_name(name: str) -> str:
    """Encode a name for a form field, because browsers normalise line endings."""
    return name.replace("%", "%25").replace("\r", "%0D").replace("\n", "%0A")


class Reply(NamedTuple):
    """API response with lower-case header names. `body` is None if it is not JSON."""

    status: int
    headers: dict[str, str]
    body: Any


class ConsoleContext(NamedTuple):
    """State shared by all console requests.

    Attributes:
        objects: The client for the object store on this machine.
        object_url: The store's public URL, if configured.
        object_port: Without `object_url`, browsers use this port on the console's host.
        zip_downloads: The number of running ZIP downloads, by user ID.
    """

    env: Env
    apis: Apis
    objects: Client
    object_url: str
    object_port: int
    region: str
    tickets: LoginLinks
    zip_downloads: Counter[str]


class PageRequest:
    """Browser request with its query, form, session and API helpers."""

    def __init__(
        self, console: ConsoleContext, request: Request, path_variables: Mapping[str, str]
    ) -> None:
        self.console = console
        self.request = request
        self.path_params = path_variables  # Variables of the route's path.
        self.query = {name: values[0] for name, values in parse_qs(request.query).items()}
        self.form: dict[str, list[str]] = {}  # Without empty values.
        self.submitted_fields: set[str] = set()  # Field names, including those of empty fields.
        self.uploads: dict[str, list[Upload]] = {}  # Uploaded text files, by field name.
        self.is_session_renewed = False  # If True, the response must store the new token.
        self._session: Session | None = None

    @property
    def session(self) -> Session:
        """The user's session. Raises Refused("LogIn") if the user is not logged in."""
        if self._session is None:
            raise Refused("LogIn", "Log in first.")
        return self._session

    def set_session(self, session: Session | None) -> None:
        """Set the session for this request."""
        self._session = session
        if session is not None:
            self.name_caller(session, TOKEN)

    def name_caller(self, session: Session, auth: str) -> None:
        """Name the session's user in the access log and the audit log."""
        self.request.context[ACTOR] = Actor(
            auth, session.user_name, session.user_id, session.project_name, session.project_id
        )

    async def read_form(self, size_max: int = FORM_BYTES_MAX) -> None:
        """Read and parse the form body. An uploaded text file becomes the value of its field.

        Raises:
            Refused: The form exceeds `size_max` bytes, or `parse_form` rejects it.
        """
        try:
            body = await self.request.body.read_all(size_max)
        except Refused as error:
            message = f"The form and its files exceed the limit of {size_max // 1024} KiB."
            raise Refused(error.code, message) from None
        fields, self.uploads = parse_form(self.request.header("content-type") or "", body)
        self.submitted_fields = set(fields)
        self.form = {
            name: list(filter(None, values)) for name, values in fields.items() if any(values)
        }

    def read_preview(self) -> bool:
        """Return True if the query holds a form's current values, and use them as the form.

        The page's script requests such a preview after each edit, to update the form's command.
        """
        if self.request.method != "GET" or "preview" not in self.query:
            return False
        self.form = parse_qs(self.request.query)
        return True

    def field(self, name: str) -> str:
        """Return a form field, or "" if it is missing or empty."""
        return self.form.get(name, [""])[0]

    def names(self, field: str) -> list[str]:
        """Return the object names in a form field, reversing the encoding of `encode_form_name`."""
        return [unquote(value) for value in self.form.get(field, []) if value]

    @property
    def object_site(self) -> str:
        """The object store's address for this browser, as SCHEME://HOST[:PORT]."""
        if self.console.object_url:
            return self.console.object_url
        scheme, _, host = self.request.site.partition("://")
        name, colon, port = host.rpartition(":")
        name = name if colon and port.isdecimal() else host
        return f"{scheme}://{name}:{self.console.object_port}"

    # -- API calls with the user's token ----------------------------------------------------------

    async def call_api(
        self,
        method: str,
        target: str,
        body: Any = None,
        *,
        headers: Mapping[str, str] | None = None,
    ) -> Reply:
        """Call a control plane API and return the response, regardless of its status.

        `body` is a JSON-serialisable value, or a stream that is forwarded as it arrives.
        """
        if not isinstance(body, Body):
            body = b"" if body is None else msgspec.json.encode(body)
        reply = await self.send_to_api(
            method, target, body, {"content-type": JSON, "accept": JSON, **(headers or {})}
        )
        return reply._replace(body=msgspec.json.decode(reply.body) if reply.body else None)

    async def send_to_api(
        self, method: str, target: str, body: bytes | Body, headers: Mapping[str, str]
    ) -> Reply:
        """Call an API like `call_api`, but with the bodies of request and response as bytes."""
        path, _, query = target.partition("?")
        request_headers = dict(headers)
        if self._session is not None:
            request_headers.setdefault("x-auth-token", self._session.token)
        request = Request(
            method,
            path,
            query,
            {n.lower().encode(): v.encode() for n, v in request_headers.items()},
        )
        request.peer, request.scheme = self.request.peer, self.request.scheme
        request.context[PARENT] = self.request.context.get("id", "")
        # URLs in API responses must use the host that the browser used.
        if b"host" in self.request.headers:
            request.headers[b"host"] = self.request.headers[b"host"]
        if isinstance(body, Body):
            request.body = body
        else:
            request.body.length = len(body)
            if body:
                request.body.feed(body)
            request.body.finish()
        response = await self.console.apis(request)
        text = await read_response_body(response)
        response_headers = {name.lower(): value for name, value in response.headers}
        return Reply(response.status, response_headers, text)

    async def objects(
        self,
        method: str,
        *names: str,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        account: str = "",
    ) -> Reply:
        """Call the Swift API on the user's account, or on `account` if given.

        Raises the errors of `raise_for_status`, or Unavailable if the store is unreachable.
        """
        account = account or self.session.account
        path = "/".join(("/v1", account, *(quote(name) for name in names)))
        if query:
            path += "?" + urlencode(query)
        request_headers = {
            "X-Auth-Token": self.session.token,
            "Accept": "application/json",
            **(headers or {}),
        }
        response = await self.console.objects.call(method, path, body, headers=request_headers)
        reply = Reply(response.status, response.headers, response.json())
        return raise_for_status("The object store", reply, response.body.decode("utf-8", "replace"))


def account_quota_bytes(headers: Mapping[str, str]) -> int:
    """Return the byte quota in a Swift account's response headers, or -1 if it is unlimited.

    The proxy enforces both quota headers, so the lower value applies.
    """
    names = ("x-account-quota-bytes", "x-account-meta-quota-bytes")
    values = (headers.get(name, "") for name in names)
    return min((int(value) for value in values if value.isdecimal()), default=-1)


def error_message_of(body: Any) -> str:
    """Return the error message in a response body's top two levels, or ""."""
    if not isinstance(body, dict):
        return ""
    containers = (body, *(value for value in body.values() if isinstance(value, dict)))
    candidates = (container.get(name) for container in containers for name in ERROR_MESSAGE_KEYS)
    return next(
        (candidate for candidate in candidates if isinstance(candidate, str) and candidate), ""
    )


def raise_for_status(service: str, reply: Reply, text: str = "") -> Reply:
    """Return a successful reply, or raise an error with the service's message.

    Raises:
        NotFound: The status is 404.
        Unavailable: The status is 500 or above.
        Refused: Any other status from 300. For 401, the code is "LogIn".
    """
    if reply.status < 300:
        return reply
    if reply.status == 401:
        raise Refused("LogIn", "Your session has ended.")
    kinds: dict[int, type[RingstackError]] = {404: NotFound}
    kind = kinds.get(reply.status, Unavailable if reply.status >= 500 else Refused)
    if text.startswith("<html><h1>"):  # A Swift error, whose message is its only paragraph.
        text = text.partition("<p>")[2].partition("</p>")[0]
    reason = error_message_of(reply.body) or text.strip()[:500] or "no reason given"
    raise with_request_id(
        kind(str(reply.status), f"{service} returned {reply.status}: {reason}"), reply.headers
    )


def page_message(error: RingstackError) -> str:
    """Return the message that a page shows for an error.

    If the session has ended, re-raise the error, so that the console shows the login page.
    """
    if error.code == "LogIn":
        raise error
    return error.message


def with_request_id(error: RingstackError, headers: Mapping[str, str]) -> RingstackError:
    """Attach the response's request ID to an error as a note, for the error page."""
    if request_id := headers.get("x-openstack-request-id") or headers.get("x-amz-request-id"):
        error.add_note(request_id)
    return error


async def delete_each(selected: Sequence[str], delete: Callable[[str], Awaitable[Any]]) -> None:
    """Call `delete` for each selected item, ignoring items that no longer exist.

    All items are attempted before the first RingstackError is raised.
    """
    errors: list[RingstackError] = []
    for item in selected:
        try:
            await delete(item)
        except NotFound:
            continue
        except RingstackError as error:
            errors.append(error)
    if errors:
        raise errors[0]
