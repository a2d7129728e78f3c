"""Redemption of console login links through any node.

A ticket exists only in the memory of the API process that created it, but a virtual IP or a load
balancer may send the browser to another node. The ticket therefore names its node, and the other
nodes look it up there, over the authenticated link between daemons.
"""

from __future__ import annotations

import msgspec

from core.env import Env
from core.errors import Unavailable
from core.http.server import Handler, Request, Response
from core.installation import Installation
from core.rpc.mtls import Trust
from core.rpc.service_client import ServiceLink
from ringstack.dashboard.login_links import LoginLinks
from ringstack.dashboard.session import Session

PATH = "/login-links"
SEPARATOR = "~"  # Not valid in a node name.
TICKET_BYTES_MAX = 200
TIMEOUT_S = 5.0


class ClusterLoginLinks(LoginLinks):
    """The login tickets of one of several nodes that serve the console."""

    def __init__(self, env: Env, installation: Installation) -> None:
        self._node = installation.config().node
        super().__init__(env, prefix=self._node + SEPARATOR)
        self._trust = Trust(installation.identity)
        self._key = installation.secrets().cluster_key
        self._links: dict[str, ServiceLink] = {}  # By address.

    async def redeem(self, ticket: str, *, consume: bool) -> Session | None:
        member = self._trust.membership().member(ticket.partition(SEPARATOR)[0])
        if member is None or member.name == self._node or len(ticket.encode()) > TICKET_BYTES_MAX:
            return await super().redeem(ticket, consume=consume)
        if member.address not in self._links:
            self._links[member.address] = ServiceLink(
                self._env, member.address, self._key, trust=self._trust
            )
        method = "DELETE" if consume else "POST"
        try:
            reply = await self._links[member.address].call(
                method, PATH, ticket.encode(), timeout_s=TIMEOUT_S
            )
        except Unavailable:
            raise Unavailable(
                "NoAnswer",
                "The node that created this login link does not respond. Run `ringstack console` "
                "on another node.",
            ) from None
        return msgspec.json.decode(reply.body, type=Session) if reply.status == 200 else None

    def wrap(self, handler: Handler) -> Handler:
        """Return a handler that also serves lookups. Use it only on the socket for daemons."""

        async def handle(request: Request) -> Response:
            if request.path != PATH:
                return await handler(request)
            ticket = (await request.body.read_all(TICKET_BYTES_MAX)).decode(errors="replace")
            session = self.find(ticket)
            if request.method == "DELETE":
                self.revoke(ticket)
            if session is None:
                return Response(404)
            return Response(200, [], msgspec.json.encode(session))

        return handle

    def close(self) -> None:
        """Close the links to the other nodes."""
        for link in self._links.values():
            link.close()
