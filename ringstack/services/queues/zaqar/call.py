"""A Zaqar request and its reply, with the errors and the parsing that all operations share. Pure.

Error titles and descriptions are those of Zaqar.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple
from urllib.parse import urlencode

from core.api.body import decode_json
from core.api.fault import Fault
from ringstack.services.queues.engine.records import Message
from ringstack.services.queues.engine.transaction import Transaction

JsonObject = dict[str, Any]

PAGE_SIZE_DEFAULT = 10
PAGE_SIZE_MAX = 20
_BOOLEANS = {
    **dict.fromkeys(("true", "t", "yes", "y", "1", "on"), True),
    **dict.fromkeys(("false", "f", "no", "n", "0", "off"), False),
}


class ZaqarError(Fault):
    """A fault whose title is more specific than the reason phrase of its status."""

    def __init__(self, status: int, heading: str, description: str) -> None:
        super().__init__(status, description)
        self.heading = heading


def invalid(description: str) -> ZaqarError:
    """Return the error for a value that breaks a rule of the API."""
    return ZaqarError(400, "Invalid API request", description)


def invalid_body(description: str) -> ZaqarError:
    """Return the error for a request body of the wrong form."""
    return ZaqarError(400, "Invalid request body", description)


def forbidden(description: str = "You are not authorized to complete this action.") -> ZaqarError:
    """Return the error for a caller that lacks a permission."""
    return ZaqarError(403, "Not authorized", description)


def not_found(description: str) -> ZaqarError:
    """Return the error for a missing resource."""
    return ZaqarError(404, "Not found", description)


def conflict(description: str) -> ZaqarError:
    """Return the error for a change that a resource's state forbids."""
    return ZaqarError(409, "Resource conflict", description)


class Reply(NamedTuple):
    """The result of an operation.

    Attributes:
        messages: Messages whose bodies must be read and added to the `document`. They correspond to
            `document["messages"]`, or to the whole document if it has no such key.
        finish: An operation that runs after the bodies have been read. It gets the messages
            whose bodies were readable.
        search: Slow work that completes the `document` after the transaction. Other requests run
            between its items.
    """

    status: int
    document: JsonObject | None = None
    location: str = ""
    messages: Sequence[Message] = ()
    finish: Callable[[Transaction, list[Message]], None] | None = None
    search: Iterable[None] = ()


@dataclass
class Call:
    """An authenticated request.

    Attributes:
        path: The decoded path, starting with `/v2`.
        name: The name of the queue in the path, or "".
        arn: The ARN of that queue in SQS.
        item_id: The ID of the message, claim or subscription in the path, or "".
        client: The `Client-ID` as 32 hexadecimal digits.
        user_id: The caller, or "" for the holder of a signed URL.
        route: The subscriptions that have forwarded the posted messages.
        authorize: Raises if the caller may not perform an SQS action on the queue with a name.
        may_request: Tests a method and a path against the access rules of the caller's token.
        is_member: False for a reader, a stack's guest and the holder of a signed URL.
        issuer: The encoded issuer of the caller's token or signed URL. It is empty in an upgrade.
        grants_end_us: The latest expiry of a signed URL or a subscription that the caller creates.
    """

    project_id: str
    path: str
    name: str
    arn: str
    item_id: str
    query: dict[str, list[str]]
    content_type: str
    body: bytes
    client: str
    user_id: str
    route: tuple[str, ...]
    authorize: Callable[[Transaction, str, str], None]
    may_request: Callable[[str, str], bool]
    is_member: bool
    issuer: str
    grants_end_us: int

    @property
    def queue_path(self) -> str:
        """The path of the queue that the request addresses."""
        return f"/v2/queues/{self.name}"

    @cached_property
    def json(self) -> Any:
        """The decoded body."""
        if not self.body:
            raise invalid_body("Request body can not be empty")
        try:
            return decode_json(self.body)
        except ValueError:
            raise invalid_body("Request body could not be parsed.") from None

    def document(self) -> JsonObject:
        """Return the body as a JSON object, which is empty if there is no body."""
        return as_object(self.json) if self.body else {}

    def text(self, name: str) -> str:
        """Return a query parameter, or "" if it is missing."""
        return self.query.get(name, [""])[-1]

    def items(self, name: str) -> list[str] | None:
        """Return a repeated or comma-separated query parameter, or None if it is missing."""
        return [item for text in self.query.get(name, []) for item in text.split(",")] or None

    def flag(self, name: str) -> bool:
        """Return a boolean query parameter, which is False by default."""
        value = _BOOLEANS.get(self.text(name).lower() or "false")
        if value is None:
            raise _invalid_parameter(name, 'The value of the parameter must be "true" or "false".')
        return value

    def integer(self, name: str) -> int | None:
        """Return an integer query parameter, or None if it is missing."""
        try:
            return int(self.text(name)) if name in self.query else None
        except ValueError:
            raise _invalid_parameter(name, "The value must be an integer.") from None

    def limit(self, default: int = PAGE_SIZE_DEFAULT) -> int:
        """Return the `limit` parameter, which is between 1 and PAGE_SIZE_MAX."""
        limit = self.integer("limit")
        return check_limit(default if limit is None else limit)

    def next_links(self, marker: str) -> list[JsonObject]:
        """Return the links of a page that ends at `marker`, or none if the marker is empty."""
        query = urlencode({**self.query, "marker": [marker]}, doseq=True)
        return [{"rel": "next", "href": f"{self.path}?{query}"}] if marker else []


def _invalid_parameter(name: str, reason: str) -> ZaqarError:
    return ZaqarError(400, "Invalid parameter", f'The "{name}" parameter is invalid. {reason}')


def check_limit(limit: int) -> int:
    """Return a number of items, or raise if one request may not handle that many."""
    if not 1 <= limit <= PAGE_SIZE_MAX:
        raise invalid(f"Limit must be at least 1 and may not be greater than {PAGE_SIZE_MAX}.")
    return limit


def as_object(value: Any) -> JsonObject:
    """Return a JSON value if it is an object, or raise."""
    if not isinstance(value, dict):
        raise invalid_body("Document type not supported.")
    return value


def integer_field(document: JsonObject, name: str, default: int) -> int:
    """Return an integer member of a JSON object, or `default` if it is missing or null."""
    value = document.get(name)
    if value is not None and type(value) is not int:
        raise invalid_body(f'The value of the "{name}" field must be a int.')
    return default if value is None else value


def check_seconds(subject: str, value_s: int, minimum_s: int, maximum_s: int) -> int:
    """Return a duration, or raise if it is out of range. `subject` starts the error message."""
    if not minimum_s <= value_s <= maximum_s:
        raise invalid(
            f"{subject} may not exceed {maximum_s} seconds, and must be at least {minimum_s} "
            "seconds long."
        )
    return value_s
