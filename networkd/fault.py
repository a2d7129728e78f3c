"""Errors in the Networking API format: {"NeutronError": {"type", "message", "detail"}}. Pure.

The types are the names of Neutron's exceptions, which clients inspect.
"""

from __future__ import annotations

from core.api.error_formats import json_error
from core.api.fault import Fault
from core.errors import Conflict, NotFound
from core.http.server import Response

TYPES = {
    400: "HTTPBadRequest",
    401: "HTTPUnauthorized",
    403: "PolicyNotAuthorized",
    404: "HTTPNotFound",
    405: "HTTPMethodNotAllowed",
    409: "HTTPConflict",
    412: "HTTPPreconditionFailed",
    413: "HTTPRequestEntityTooLarge",
    501: "HTTPNotImplemented",
    503: "HTTPServiceUnavailable",
}


class NetworkFault(Fault):
    """An API error with the name of a Neutron exception.

    Services in the same process see that name as the error's `code`.
    """

    def __init__(self, status: int, kind: str, message: str) -> None:
        super().__init__(status, message)
        self.kind = self.code = kind


class ResourceNotFound(NetworkFault, NotFound):
    """A 404 error for a resource that does not exist or is not visible."""


class InUse(NetworkFault, Conflict):
    """A 409 error caused by existing state, possibly from a concurrent request."""


def error_response(fault: Fault) -> Response:
    """Convert a fault into a Neutron error response."""
    kind = TYPES.get(fault.status, "HTTPInternalServerError")
    if isinstance(fault, NetworkFault):
        kind = fault.kind
    detail = {"type": kind, "message": fault.message, "detail": ""}
    return json_error(fault, {"NeutronError": detail})


def bad_request(message: str, kind: str = "BadRequest") -> NetworkFault:
    """Return a 400 fault for an invalid request."""
    return NetworkFault(400, kind, message)


def invalid(message: str) -> NetworkFault:
    """Return a 400 InvalidInput fault with Neutron's wording."""
    return NetworkFault(400, "InvalidInput", f"Invalid input for operation: {message}")


def malformed(message: str) -> NetworkFault:
    """Return a 400 fault for a body that does not match the operation's schema."""
    return NetworkFault(400, "HTTPBadRequest", message)


def in_use(kind: str, message: str) -> NetworkFault:
    """Return a 409 fault for a conflict with existing state."""
    return InUse(409, kind, message)


def resource_not_found(resource_name: str, name: str) -> NetworkFault:
    """Return a 404 fault with Neutron's wording.

    `resource_name` is the readable resource type, such as "Security group".
    """
    kind = "".join(word.capitalize() if word.islower() else word for word in resource_name.split())
    return ResourceNotFound(
        404, f"{kind}NotFound", f"{resource_name} {name[:80]} could not be found."
    )
