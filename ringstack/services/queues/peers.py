"""The owner of each project among the nodes of a cluster, and the links to other owners.

Rendezvous hashing ranks the nodes for each project, and the first reachable node is the owner. Each
daemon judges reachability for itself, so no node coordinates. Two daemons that disagree both serve
the project, which is slower but safe.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable, Iterable, Sequence

from core.errors import Unavailable
from core.rpc import queue_wire as wire
from core.rpc.membership import Member
from core.rpc.queue_client import NotSent, QueueClient

log = logging.getLogger("ringstack.queue")

CONNECT_TIMEOUT_S = 1.0
PING_INTERVAL_S = 1.0
PING_TIMEOUT_S = 4.0  # Allows for the start of the other node's daemon.
CANDIDATES_MAX = 8  # If all are unreachable, the project is served locally.
RANKINGS_MAX = 10_000
PING = wire.CallHead(wire.PING, "GET", "/")


def ranking(project_id: str, nodes: Iterable[str]) -> list[str]:
    """Return the nodes in the order in which they become the owner of a project."""
    return sorted(nodes, key=lambda node: hashlib.sha256(f"{project_id}/{node}".encode()).digest())


class _Peer:
    """Another node's queue daemon, which counts as reachable until a call to it fails."""

    def __init__(self, member: Member, connect: Callable[[Member], QueueClient]) -> None:
        self.member = member
        self.client = connect(member)
        self.is_reachable = True
        self._connect = connect
        self._monitor = asyncio.create_task(self._ping_forever())

    def mark(self, *, is_reachable: bool) -> None:
        if is_reachable != self.is_reachable:
            state = "reachable again" if is_reachable else "unreachable"
            log.info("the queue daemon of node %s is %s", self.member.name, state)
        self.is_reachable = is_reachable

    def close(self) -> None:
        self._monitor.cancel()
        self.client.close()

    async def _ping_forever(self) -> None:
        while True:
            try:
                await self.client.exchange(PING, b"", PING_TIMEOUT_S)
            except NotSent:
                self.mark(is_reachable=False)
            except Unavailable:
                # A machine that has lost power closes no connection. This fails the waiting calls.
                self.mark(is_reachable=False)
                self.client.close()
                self.client = self._connect(self.member)
            else:
                self.mark(is_reachable=True)
            await asyncio.sleep(PING_INTERVAL_S)


class Peers:
    """The other nodes' queue daemons, as the daemon of the node `node` sees them.

    `connect` returns a client whose calls a member's node daemon relays to its queue daemon.
    """

    def __init__(self, node: str, connect: Callable[[Member], QueueClient]) -> None:
        self._node = node
        self._connect = connect
        self._members: dict[str, Member] = {}
        self._rankings: dict[str, list[str]] = {}
        self._peers: dict[str, _Peer] = {}

    def set_members(self, members: Sequence[Member]) -> None:
        """Adopt the current membership list."""
        by_name = {member.name: member for member in members}
        if by_name == self._members:
            return
        self._members, self._rankings = by_name, {}
        for name, peer in list(self._peers.items()):
            if by_name.get(name) != peer.member:
                self._peers.pop(name).close()

    def owner_of(self, project_id: str) -> str:
        """Return the name of the node that owns a project, or an empty string for this node."""
        candidates = self._rankings.get(project_id)
        if candidates is None:
            if len(self._rankings) >= RANKINGS_MAX:
                self._rankings.clear()
            candidates = ranking(project_id, self._members)[:CANDIDATES_MAX]
            self._rankings[project_id] = candidates
        for name in candidates:
            if name == self._node:
                break
            if name not in self._peers:
                self._peers[name] = _Peer(self._members[name], self._connect)
            if self._peers[name].is_reachable:
                return name
        return ""

    async def forward(
        self, node: str, head: wire.CallHead, body: bytes
    ) -> tuple[wire.ReplyHead, bytes]:
        """Send a call to a node that `owner_of` has returned.

        Raises:
            NotSent: The call had no effect. The node no longer counts as reachable.
            Unavailable: The outcome is unknown.
        """
        peer = self._peers.get(node)
        if peer is None:
            raise NotSent
        try:
            return await peer.client.exchange(head, body)
        except NotSent:
            peer.mark(is_reachable=False)
            raise

    def close(self) -> None:
        """Close all links."""
        for peer in self._peers.values():
            peer.close()
