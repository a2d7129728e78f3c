"""Client that the compute service uses to call host agents.

Calls use authenticated service links, and go through the node daemon for hosts on other machines.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Any
from urllib.parse import quote

import msgspec

from computed.agent.console_relay import READ_WAIT_S
from computed.contract import FREEZE_TIMEOUT_S, THAW_TIMEOUT_S, HostProblems
from computed.fault import error_message
from core.env import Env
from core.errors import Conflict, NotFound, Refused, Unavailable
from core.http.client import Reply
from core.installation import Installation
from core.rpc.mtls import Trust
from core.rpc.service_client import ServiceLink

REQUEST_TIMEOUT_S = 10.0
QUIESCE_TIMEOUT_S = (
    FREEZE_TIMEOUT_S + THAW_TIMEOUT_S + REQUEST_TIMEOUT_S
)  # A freeze may have to wait for a thaw, or a thaw for a freeze.


def decode_reply(reply: Reply, operation: str) -> Any:
    """Return the JSON body of a successful reply, or raise the error for its status."""
    if reply.status < 300:
        return reply.json()
    message = f"{operation}: {error_message(reply.json(), f'status {reply.status}')}"
    if reply.status == 404:
        raise NotFound("NotFound", message)
    if reply.status == 409:
        raise Conflict("Conflict", message)
    if reply.status >= 500 or reply.status in {401, 408, 429}:
        raise Unavailable("Neighbour", message)
    raise Refused("OverQuota" if reply.status == 413 else "Neighbour", message)


class ConsoleConnection:
    """A console connection open at a host agent (`computed.agent.console_relay`)."""

    def __init__(self, link: ServiceLink, name: str) -> None:
        self._link = link
        self.path = f"/line/{name}"

    async def read(self) -> bytes:
        """Read console output, which may be empty if none is available yet.

        Raises:
            NotFound: The console has closed.
            Unavailable: The agent is unreachable.
        """
        reply = await self._link.call("GET", self.path, timeout_s=REQUEST_TIMEOUT_S + READ_WAIT_S)
        if reply.status != 200:
            decode_reply(reply, "console")
        return reply.body

    async def write(self, data: bytes) -> None:
        """Send input to the console.

        Raises:
            NotFound: The console has closed.
            Unavailable: The agent is unreachable.
        """
        reply = await self._link.call("POST", self.path, data, timeout_s=REQUEST_TIMEOUT_S)
        if reply.status != 204:
            decode_reply(reply, "console")


class AgentClient:
    """Implementation of `computed.remote.HostAgents` for an installation.

    A host that is not a cluster node is assumed to be on this machine.
    """

    def __init__(self, env: Env, installation: Installation) -> None:
        config = installation.config()
        self._env = env
        self._installation = installation
        self._key = installation.secrets().cluster_key
        self._node = config.node
        self._trust = Trust(installation.identity) if config.cluster_listen is not None else None

    def _link(self, host: str) -> ServiceLink:
        """Open a link for a single request, since requests are rare and hosts change."""
        member = None if self._trust is None else self._trust.membership().member(host)
        if member is None or host == self._node:
            socket_path = self._installation.host_socket(host)
            return ServiceLink(self._env, socket_path, self._key, host=host)
        return ServiceLink(self._env, member.address, self._key, trust=self._trust, host=host)

    async def _request(
        self,
        host: str,
        method: str,
        path: str,
        body: Any = None,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> Reply:
        link = self._link(host)
        try:
            return await link.call(method, path, body, timeout_s=timeout_s)
        finally:
            link.close()

    async def log(self, host: str, server_id: str) -> bytes:
        """Return the tail of a server's serial console output."""
        reply = await self._request(host, "GET", f"/log/{quote(server_id, safe='')}")
        if reply.status != 200:
            decode_reply(reply, "console log")
        return reply.body

    async def diagnostics(self, host: str, server_id: str) -> dict[str, Any]:
        """Return a guest's diagnostic counters."""
        reply = await self._request(host, "GET", f"/diagnostics/{quote(server_id, safe='')}")
        return dict(decode_reply(reply, "diagnostics"))

    async def problems(self, host: str, timeout_s: float) -> HostProblems:
        """Return the servers of a host that need an operator."""
        reply = await self._request(host, "GET", "/problems/", timeout_s=timeout_s)
        return msgspec.convert(decode_reply(reply, "guest problems"), HostProblems)

    async def screenshot(self, host: str, server_id: str) -> bytes:
        """Return a screenshot of a guest as a portable pixmap (PPM)."""
        reply = await self._request(host, "GET", f"/screenshot/{quote(server_id, safe='')}")
        if reply.status != 200:
            decode_reply(reply, "screenshot")
        return reply.body

    @contextlib.asynccontextmanager
    async def console(
        self, host: str, server_id: str, kind: str
    ) -> AsyncIterator[ConsoleConnection]:
        """Open a guest's VNC or serial console for the duration of the context.

        Raises:
            NotFound: The guest has no such console.
            Unavailable: The agent is unreachable.
        """
        link = self._link(host)
        try:
            reply = await link.call(
                "POST", f"/{kind}/{quote(server_id, safe='')}", timeout_s=REQUEST_TIMEOUT_S
            )
            connection = ConsoleConnection(link, str(decode_reply(reply, "console")["line"]))
            try:
                yield connection
            finally:
                # If this fails, the agent closes the console automatically.
                with contextlib.suppress(Unavailable):
                    await link.call("DELETE", connection.path, timeout_s=REQUEST_TIMEOUT_S)
        finally:
            link.close()

    async def set_password(self, host: str, server_id: str, user: str, password: str) -> None:
        """Set a user's password through the guest agent."""
        body = {"user": user, "password": password}
        path = f"/password/{quote(server_id, safe='')}"
        decode_reply(await self._request(host, "POST", path, body), "the guest agent")

    async def freeze(self, host: str, server_id: str, lease_id: str) -> None:
        """Freeze the guest's file systems under a lease."""
        path = f"/freeze/{quote(server_id, safe='')}"
        decode_reply(
            await self._request(host, "POST", path, lease_id.encode(), QUIESCE_TIMEOUT_S), "freeze"
        )

    async def thaw(self, host: str, server_id: str, lease_id: str) -> bool:
        """Thaw the guest, and return True if it stayed frozen under this lease."""
        path = f"/thaw/{quote(server_id, safe='')}"
        reply = await self._request(host, "POST", path, lease_id.encode(), QUIESCE_TIMEOUT_S)
        return bool(decode_reply(reply, "thaw")["stayed_frozen"])
