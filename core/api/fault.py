"""API errors with an HTTP status. Pure.

A fault may be raised anywhere below a handler and is converted to a response in one place. Its
message is meant for people. It never contains a secret, another tenant's data or a traceback.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from http import HTTPStatus

from core.errors import Conflict, Full, NotFound, Refused, Unavailable

JSON = ("Content-Type", "application/json")


class Fault(Refused):
    """An API error with an HTTP status from 400 to 507. In-process callers also see its `code`."""

    def __init__(
        self,
        status: int,
        message: str,
        *,
        headers: tuple[tuple[str, str], ...] = (),
        code: str = "",
    ) -> None:
        super().__init__(code or f"Http{status}", message)
        self.status = status
        self.headers = headers

    @property
    def title(self) -> str:
        """The reason phrase of the status, such as `Not Found`."""
        return HTTPStatus(self.status).phrase


@contextlib.contextmanager
def faults_as_errors() -> Iterator[None]:
    """Convert a Fault to the matching `core.errors` exception, for non-HTTP callers."""
    try:
        yield
    except Fault as fault:
        if fault.status == 503:
            raise Unavailable(fault.code, fault.message) from None
        if fault.status == 507:
            raise Full(fault.code, fault.message) from None
        kind = {404: NotFound, 409: Conflict}.get(fault.status, Refused)
        code = "OverQuota" if fault.status == 413 else fault.code
        raise kind(code, fault.message) from None


def bad_request(message: str) -> Fault:
    """Return a 400 fault for an invalid request."""
    return Fault(400, message)


def unauthorized(message: str = "The request you have made requires authentication.") -> Fault:
    """Return a 401 fault for an unauthenticated caller."""
    return Fault(401, message)


def forbidden(message: str = "You are not authorized to perform the requested action.") -> Fault:
    """Return a 403 fault for an authenticated caller that lacks permission."""
    return Fault(403, message)


def not_found(resource_type: str, name: str) -> Fault:
    """Return a 404 fault for a resource that is missing or hidden from the caller."""
    return Fault(404, f"Could not find {resource_type}: {name}.")


def conflict(message: str) -> Fault:
    """Return a 409 fault for a change that the resource's state forbids."""
    return Fault(409, message)
