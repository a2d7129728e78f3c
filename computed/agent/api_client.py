"""The host agent's client for the Compute API, over the machine's service link."""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from computed.contract import DesiredHostState, Domain, FirmwareVariables, HostReport
from core.decoding import DECODE_ERRORS
from core.errors import NotFound, Unavailable
from core.http.client import Reply
from core.installation import Installation
from core.rpc.service_client import ServiceLink

PREFIX = "/compute"
TIMEOUT_MARGIN_S = 10.0
SERVER_ID = re.compile(r"[A-Za-z0-9_-]+")


def with_local_sockets(desired: DesiredHostState, installation: Installation) -> DesiredHostState:
    """Return the desired state with disk sockets in this cloud's data directory.

    The directory may have been moved or copied since the disks were connected.
    """

    def localize(domain: Domain) -> Domain:
        disks = (
            replace(disk, unix_socket=installation.volume_socket(disk.unix_socket))
            for disk in domain.disks
        )
        return replace(domain, disks=tuple(disks))

    servers = (
        server if server.domain is None else replace(server, domain=localize(server.domain))
        for server in desired.servers
    )
    return replace(desired, servers=tuple(servers))


def check_server_ids(desired: DesiredHostState) -> None:
    """Raise Unavailable if a server ID is not a safe file name.

    The agent runs as root and names files after servers, but the API process may be unprivileged.
    """
    ids = [server.server_id for server in desired.servers]
    ids += [server.domain.server_id for server in desired.servers if server.domain]
    for server_id in ids:
        if not SERVER_ID.fullmatch(server_id):
            raise Unavailable("Compute", f"the desired state has the invalid ID {server_id[:80]!r}")


class ComputeApiClient:
    """Implementation of `computed.agent.loop.ComputeApi` over a service link."""

    def __init__(
        self, link: ServiceLink, host: str, installation: Installation | None = None
    ) -> None:
        self._link = link
        self._installation = installation  # The installation whose volumes the guests use.
        self._path = f"/host/{quote(host, safe='')}"

    async def _call(self, method: str, path: str, body: Any = None, wait_s: float = 0) -> Reply:
        reply = await self._link.call(
            method, PREFIX + path, body, timeout_s=wait_s + TIMEOUT_MARGIN_S
        )
        if reply.status == 404:
            raise NotFound("NotFound", f"{path} was not found")
        if reply.status >= 300:
            raise Unavailable("Compute", f"the Compute API returned {reply.status} for {path}")
        return reply

    async def poll_desired_state(self, last_version: str, wait_s: float) -> DesiredHostState:
        """Long-poll for this host's desired state, or raise Unavailable."""
        query = f"?seen={quote(last_version, safe='')}&wait_s={wait_s:g}"
        reply = await self._call("GET", self._path + query, wait_s=wait_s)
        try:
            desired = msgspec.json.decode(reply.body, type=DesiredHostState)
        except DECODE_ERRORS as error:
            raise Unavailable("Compute", f"the desired state cannot be decoded: {error}") from None
        check_server_ids(desired)
        return (
            desired
            if self._installation is None
            else with_local_sockets(desired, self._installation)
        )

    async def report(self, report: HostReport) -> None:
        """Send the host's observed state, or raise Unavailable."""
        await self._call("POST", self._path, msgspec.json.encode(report))

    async def report_shutdown(self) -> None:
        """Announce a clean shutdown of this host, or raise RingstackError."""
        await self._call("POST", f"{self._path}/shutdown")

    async def firmware(self, server_id: str) -> bytes:
        """Return the compressed UEFI variables of a server.

        Raises:
            NotFound: The API has none for this server.
            Unavailable: The API is unreachable or its response is invalid.
        """
        reply = await self._call("GET", f"{self._path}/firmware/{server_id}")
        try:
            return msgspec.json.decode(reply.body, type=FirmwareVariables).variables
        except DECODE_ERRORS as error:
            raise Unavailable(
                "Compute", f"the firmware response cannot be decoded: {error}"
            ) from None

    async def save_firmware(self, server_id: str, variables: bytes) -> None:
        """Store the UEFI variables of a server through the API.

        Raises:
            NotFound: The server does not exist.
            Unavailable: The API is unreachable.
        """
        body = msgspec.json.encode(FirmwareVariables(variables))
        await self._call("PUT", f"{self._path}/firmware/{server_id}", body)
