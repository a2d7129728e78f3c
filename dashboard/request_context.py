"""One request of a browser: who asks, what for, and the cloud's APIs with the visitor's own token.

A page can do nothing that its visitor could not do with any other client: it holds no rights of its own.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import parse_qs, quote, unquote, urlencode

import msgspec

from core.api.client import Client
from core.env import Env
from core.errors import NotFound, Refused, RingstackError, Unavailable
from core.http.message import Body, Request, Response
from core.rpc.service_server import whole
from dashboard.login_links import LoginLinks
from dashboard.session import Session

PREFIX = "/console"
DIGITS_MAX = 18  # of a number that somebody writes: Python reads no endless ones
FORM_BYTES_MAX = 512 * 1024  # a hundred of the longest names
REASONS = (
    "message",
    "faultstring",
    "description",
    "error",
    "reason",
)  # where APIs say why they refuse
FIELDS_MAX = 300  # each may cost a request or two: a page has a hundred rows
JSON = "application/json"
Apis = Callable[[Request], Awaitable[Response]]


def sent(name: str) -> str:
    """A name as the value of a form's field: browsers make other ends of lines of those in it."""
    return name.replace("%", "%25").replace("\r", "%0D").replace("\n", "%0A")


class Reply(NamedTuple):
    """An API's answer; names of headers are lower case, the body is None when it is no JSON."""

    status: int
    headers: dict[str, str]
    body: Any


class ConsoleContext(NamedTuple):
    """What all visits share. `objects` reaches the object store from this machine.

    `object_url` is where browsers find it, if an operator has said so; otherwise at `object_port` of the host that they came to.
    """

    env: Env
    apis: Apis
    objects: Client
    object_url: str
    object_port: int
    region: str
    tickets: LoginLinks


def is_number(text: str) -> bool:
    """Whether a field holds a whole number."""
    return text.isdecimal() and len(text) <= DIGITS_MAX


class PageRequest:
    """A request, with what its page needs."""

    def __init__(self, site: ConsoleContext, request: Request, place: Mapping[str, str]) -> None:
        self.site = site
        self.request = request
        self.place = place  # variables of the path
        self.query = {name: values[0] for name, values in parse_qs(request.query).items()}
        self.form: dict[str, list[str]] = {}
        self._session: Session | None = None

    @property
    def session(self) -> Session:
        """The visitor's. Raises Refused("LogIn") for who is not logged in."""
        if self._session is None:
            raise Refused("LogIn", "Log in first.")
        return self._session

    def enter(self, session: Session | None) -> None:
        """Remember who asks."""
        self._session = session

    async def read_form(self, size_max: int = FORM_BYTES_MAX) -> None:
        """Take in a form's fields. Raises Refused when they are too many."""
        raw = await self.request.body.read_all(size_max)
        try:
            self.form = parse_qs(raw.decode("utf-8", "replace"), max_num_fields=FIELDS_MAX)
        except ValueError:
            raise Refused("TooMany", "A form has a few hundred fields at most.") from None

    def field(self, name: str) -> str:
        """A field of the form, "" when it is missing or empty."""
        return self.form.get(name, [""])[0]

    def names(self, field: str) -> list[str]:
        """Names of objects in a form, see `sent`."""
        return [unquote(one) for one in self.form.get(field, []) if one]

    @property
    def object_site(self) -> str:
        """Where this browser finds the object store: SCHEME://HOST[:PORT]."""
        if self.site.object_url:
            return self.site.object_url
        scheme, _, host = self.request.site.partition("://")
        name, colon, port = host.rpartition(":")
        name = name if colon and port.isdecimal() else host
        return f"{scheme}://{name}:{self.site.object_port}"

    # -- the cloud, with the visitor's token -----------------------------------------------------

    async def ask(
        self,
        method: str,
        target: str,
        body: Any = None,
        *,
        headers: Mapping[str, str] | None = None,
    ) -> Reply:
        """One request to an API of the control plane; an answer of any status is an answer.

        `body` is anything that becomes JSON, or a stream that goes on as it comes.
        """
        path, _, query = target.partition("?")
        streamed = isinstance(body, Body)
        data = b"" if body is None or streamed else msgspec.json.encode(body)
        sent = {"content-type": JSON, "accept": JSON, **(headers or {})}
        if self._session is not None:
            sent.setdefault("x-auth-token", self._session.token)
        request = Request(
            method, path, query, {n.lower().encode(): v.encode() for n, v in sent.items()}
        )
        request.peer, request.scheme = self.request.peer, self.request.scheme
        if b"host" in self.request.headers:  # what an API tells of its address is for this browser
            request.headers[b"host"] = self.request.headers[b"host"]
        if streamed:
            request.body = body
        else:
            request.body.length = len(data)
            if data:
                request.body.feed(data)
            request.body.finish()
        response = await self.site.apis(request)
        text = await whole(response)
        told = {name.lower(): value for name, value in response.headers}
        return Reply(response.status, told, msgspec.json.decode(text) if text else None)

    async def objects(
        self,
        method: str,
        *names: str,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        account: str = "",
    ) -> Reply:
        """One request to an account of the object store, the visitor's unless told, by Swift's API. Raises as `raise_for_status`, and Unavailable."""
        account = account or self.session.account
        path = "/".join(("/v1", account, *(quote(name) for name in names)))
        if query:
            path += "?" + urlencode(query)
        sent = {
            "X-Auth-Token": self.session.token,
            "Accept": "application/json",
            **(headers or {}),
        }
        found = await self.site.objects.call(method, path, body, headers=sent)
        reply = Reply(found.status, found.headers, found.json())
        return raise_for_status("The object store", reply, found.body.decode("utf-8", "replace"))


def reason_of(body: Any) -> str:
    """Why a service refuses, from its answer, where it says so: on top, or below the name of its kind of errors. Pure."""
    if not isinstance(body, dict):
        return ""
    several = (body, *(one for one in body.values() if isinstance(one, dict)))
    said = (one.get(name) for one in several for name in REASONS)
    return next((one for one in said if isinstance(one, str) and one), "")


def raise_for_status(service: str, reply: Reply, text: str = "") -> Reply:
    """An answer that is a success. Raises RingstackError in the service's own words."""
    if reply.status < 300:
        return reply
    if reply.status == 401:
        raise Refused("LogIn", "Your log-in has ended.")
    kinds: dict[int, type[RingstackError]] = {404: NotFound}
    kind = kinds.get(reply.status, Unavailable if reply.status >= 500 else Refused)
    said = reason_of(reply.body) or text.strip()[:500] or "no reason given"
    raise noted(
        kind(str(reply.status), f"{service} answered {reply.status}: {said}"), reply.headers
    )


def noted(error: RingstackError, headers: Mapping[str, str]) -> RingstackError:
    """A refusal with the id of its answer as a note, for the page that tells of it."""
    if found := headers.get("x-openstack-request-id") or headers.get("x-amz-request-id"):
        error.add_note(found)
    return error


async def delete_each(chosen: Sequence[str], end: Callable[[str], Awaitable[Any]]) -> None:
    """Delete each of what was chosen; what has gone already is as wanted.

    All have their turn before a refusal of one is told. Raises the first one's RingstackError.
    """
    refused: list[RingstackError] = []
    for one in chosen:
        try:
            await end(one)
        except NotFound:
            continue
        except RingstackError as error:
            refused.append(error)
    if refused:
        raise refused[0]
