"""The Compute API as this host's agent speaks to it: over the link of its machine."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from computed.contract import DesiredHostState, Domain, HostReport, Remembered
from core.api.client import Reply
from core.errors import NotFound, Unavailable
from core.installation import Installation
from core.rpc.service_client import ServiceLink

PREFIX = "/compute"
MARGIN_S = 10.0


def with_local_sockets(wanted: DesiredHostState, installation: Installation) -> DesiredHostState:
    """The same, with disks at the sockets of this very cloud: its directory may have been moved or copied since they were connected."""

    def own(domain: Domain) -> Domain:
        disks = (
            replace(one, unix_socket=installation.volume_socket(one.unix_socket))
            for one in domain.disks
        )
        return replace(domain, disks=tuple(disks))

    servers = (
        one if one.domain is None else replace(one, domain=own(one.domain))
        for one in wanted.servers
    )
    return replace(wanted, servers=tuple(servers))


class LinkedApi:
    """`computed.agent.loop.Api` over a link."""

    def __init__(
        self, link: ServiceLink, host: str, installation: Installation | None = None
    ) -> None:
        self._link = link
        self._installation = installation  # whose volumes its guests use
        self._path = f"/host/{quote(host, safe='')}"

    async def _call(self, method: str, path: str, body: Any = None, wait_s: float = 0) -> Reply:
        reply = await self._link.call(method, PREFIX + path, body, timeout_s=wait_s + MARGIN_S)
        if reply.status == 404:
            raise NotFound("NotFound", f"{path} is not there")
        if reply.status >= 300:
            raise Unavailable("Compute", f"the Compute API answers {reply.status} to {path}")
        return reply

    async def wanted(self, seen: str, wait_s: float) -> DesiredHostState:
        """What this host should have. Raises Unavailable."""
        query = f"?seen={quote(seen, safe='')}&wait_s={wait_s:g}"
        reply = await self._call("GET", self._path + query, wait_s=wait_s)
        try:
            found = msgspec.json.decode(reply.body, type=DesiredHostState)
        except msgspec.MsgspecError as error:
            raise Unavailable("Compute", f"what is wanted cannot be read: {error}") from None
        return (
            found if self._installation is None else with_local_sockets(found, self._installation)
        )

    async def report(self, report: HostReport) -> None:
        """Tell what there is. Raises Unavailable."""
        await self._call("POST", self._path, msgspec.json.encode(report))

    async def firmware(self, server_id: str) -> bytes:
        """What the UEFI of a server remembers, compressed. Raises NotFound, Unavailable."""
        reply = await self._call("GET", f"{self._path}/firmware/{server_id}")
        try:
            return msgspec.json.decode(reply.body, type=Remembered).variables
        except msgspec.MsgspecError as error:
            raise Unavailable("Compute", f"that cannot be read: {error}") from None

    async def keep_firmware(self, server_id: str, variables: bytes) -> None:
        """Have it kept. Raises NotFound, Unavailable."""
        body = msgspec.json.encode(Remembered(variables))
        await self._call("PUT", f"{self._path}/firmware/{server_id}", body)
