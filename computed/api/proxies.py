"""Client shared by the legacy proxy APIs for images, networks, security groups and floating IPs.

The Compute API proxied these resources, and volumes, up to microversion 2.35. Requests are
forwarded to the owning service with the client's token. Later microversions do not have these
calls.
"""

from __future__ import annotations

from typing import Any

from computed.fault import error_message
from computed.service import Service
from core.api.call import ApiRequest
from core.api.fault import Fault

LAST_PROXY_VERSION = (2, 35)


class ProxyClient:
    """Client that forwards requests to other services on behalf of one caller."""

    def __init__(self, service: Service, call: ApiRequest) -> None:
        self._apps, self._call = service.apps, call

    async def network(self, method: str, path: str, body: Any = None, *, label: str = "") -> Any:
        """Call the Networking API and convert an error response to a Fault."""
        status, response_body = await self._apps.request(
            self._call, method, f"/network/v2.0{path}", body
        )
        return body_or_fault(status, response_body, label)

    async def image(self, method: str, path: str, body: Any = None, *, label: str = "") -> Any:
        """Call the Image API and convert an error response to a Fault."""
        status, response_body = await self._apps.request(
            self._call, method, f"/image/v2{path}", body
        )
        return body_or_fault(status, response_body, label)


def body_or_fault(status: int, response_body: Any, label: str) -> Any:
    """Return the body of a successful response, or raise the corresponding Compute API Fault."""
    if status < 300:
        return response_body
    if status == 404:
        raise Fault(404, f"{label} could not be found." if label else error_message(response_body))
    if status == 409:
        raise Fault(
            409 if "in use" in error_message(response_body).lower() else 400,
            error_message(response_body),
        )
    raise Fault(
        status if status in {400, 401, 403, 413, 503} else 500, error_message(response_body)
    )
