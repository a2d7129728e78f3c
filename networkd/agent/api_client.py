"""The agent's Networking API client, which fetches desired state and reports status."""

from __future__ import annotations

from urllib.parse import quote

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import NotFound, Unavailable
from core.http.client import Reply
from core.rpc.service_client import ServiceLink
from networkd.contract import HostReport, HostState

LONG_POLL_S = 20
# Also the timeout of a report. A report that hung in a database outage must be repeated before the
# host counts as dead.
TIMEOUT_MARGIN_S = 10.0


class ApiClient:
    """Networking API client for one host."""

    def __init__(self, api: ServiceLink, host: str) -> None:
        self._api = api
        self._path = f"/network/host/{quote(host, safe='')}"

    async def _call(self, method: str, path: str, body: object = None, wait_s: int = 0) -> Reply:
        reply = await self._api.call(method, path, body, timeout_s=wait_s + TIMEOUT_MARGIN_S)
        if reply.status == 404:
            raise NotFound("NoHost", "this host is not registered with the Networking API")
        if reply.status >= 300:
            raise Unavailable("Networking", f"the Networking API returned {reply.status}")
        return reply

    async def poll_desired_state(self, known_version: str, wait_s: int = LONG_POLL_S) -> HostState:
        """Long-poll for a desired state whose version differs from `known_version`.

        Raises:
            Unavailable: The API failed or returned an invalid reply.
            NotFound: The host has not sent its first report.
        """
        reply = await self._call(
            "GET",
            f"{self._path}?seen={quote(known_version, safe='')}&wait_s={wait_s}",
            wait_s=LONG_POLL_S,
        )
        try:
            return msgspec.json.decode(reply.body, type=HostState)
        except DECODE_ERRORS as error:
            raise Unavailable(
                "Networking", f"the Networking API returned an invalid response: {error}"
            ) from None

    async def report(self, report: HostReport) -> None:
        """Send the host's status report, raising Unavailable if the API fails."""
        await self._call("POST", self._path, msgspec.to_builtins(report))
