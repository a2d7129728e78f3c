"""Relay of identity calls to another node, while the API process waits for a migration.

A proxy accepts no request until it has loaded the revocations. The nodes share the database, so any
node that still runs its APIs can supply the revocations and the access keys.
"""

from __future__ import annotations

from collections.abc import Sequence

from core.auth import identity_wire
from core.env import Env
from core.installation import Installation
from core.rpc.frame import Frame
from core.rpc.link import LOST, FrameServer, Link, ServerConnection
from core.rpc.membership import Member
from core.rpc.mtls import Trust


class IdentityRelay:
    """A server on the socket of the API process that forwards calls to another node's daemon."""

    def __init__(self, env: Env, installation: Installation) -> None:
        self._env = env
        self._installation = installation
        self._key = installation.secrets().cluster_key
        self._server = FrameServer(env, self._key, self._handle)
        self._target: Member | None = None
        self._link: Link | None = None

    async def listen(self) -> None:
        """Start serving. Calls fail until `select` has received a node."""
        await self._server.listen(self._installation.api_socket)

    def select(self, candidates: Sequence[Member]) -> None:
        """Forward calls to one of `candidates`, preferring the current node."""
        if self._target in candidates:
            return
        if self._link is not None:
            self._link.close()
        self._target, self._link = next(iter(candidates), None), None
        if (target := self._target) is not None:
            trust = Trust(self._installation.identity)
            self._link = Link(self._env, target.address, self._key, trust=trust, node=target.name)
            self._link.start()

    def close(self) -> None:
        """Close all connections, so that the clients reconnect to the real service."""
        self.select(())
        self._server.close()

    def _handle(self, connection: ServerConnection, call: Frame) -> None:
        def on_reply(frame: Frame) -> None:
            status = identity_wire.FAILED if frame.status == LOST else frame.status
            connection.reply(call, status, frame.head, frame.body)

        if self._link is None or call.operation not in identity_wire.OPERATIONS:
            connection.reply(call, identity_wire.FAILED)
        else:
            self._link.call(call.operation, call.device, call.head, call.body, on_reply)
