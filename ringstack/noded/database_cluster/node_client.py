"""Calls of the `DATABASE_*` operations on any node, including this one."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TypeVar

from core.env import Env
from core.errors import Conflict, Unavailable
from core.installation import Installation
from core.rpc.link import LOST, Link
from core.rpc.membership import Member
from core.rpc.mtls import Trust
from ringstack.noded import wire

CONNECT_S = 3.0
T = TypeVar("T")


class NodeClient:
    """The client, which opens one connection for each call."""

    def __init__(self, env: Env, installation: Installation) -> None:
        self._env = env
        self._key = installation.secrets().cluster_key
        self.trust = Trust(installation.identity)

    async def call(
        self, member: Member, operation: int, request: object, reply_type: type[T], timeout_s: float
    ) -> T:
        """Send a request to a node's daemon, and return the decoded reply.

        Raises:
            Unavailable: The node did not respond. It may have performed the operation.
            Conflict: The node rejected the request.
        """
        link = Link(self._env, member.address, self._key, trust=self.trust, node=member.name)
        reply = None
        with contextlib.closing(link), contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                if await link.wait_up(CONNECT_S):
                    reply = await link.request(operation, 0, b"", wire.encode(request))
        if reply is None or reply.status == LOST:
            address = member.address.removeprefix("tls:")
            raise Unavailable("NoAnswer", f"node {member.name} at {address} does not respond")
        if reply.status == wire.REFUSED:
            error = wire.decode(reply.body, wire.ErrorReply)
            raise Conflict(error.code, f"node {member.name}: {error.message}")
        if reply.status != wire.OK:
            text = f"node {member.name} runs a release without high availability: upgrade it"
            raise Conflict("OldRelease", text)
        return wire.decode(reply.body, reply_type)
