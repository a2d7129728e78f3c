"""Clients for the block daemons of all nodes.

The local daemon is reached over its socket, and the others through their node daemons.
"""

from __future__ import annotations

from blockd.agent.rpc import DaemonExports
from core.env import Env
from core.errors import NotFound
from core.installation import Installation
from core.rpc.membership import Member
from core.rpc.mtls import Trust


class DaemonNodes:
    """An implementation of `blockd.contract.Nodes` that calls each node's block daemon by RPC."""

    def __init__(self, env: Env, installation: Installation) -> None:
        config = installation.config()
        self._env = env
        self._key = installation.secrets().cluster_key
        self._node = config.node
        self._trust = Trust(installation.identity) if config.cluster_listen is not None else None
        self._local = DaemonExports(env, installation.block_socket, self._key)
        self._remote: dict[str, DaemonExports] = {}  # by address

    def start(self) -> None:
        """Start connecting to the local daemon."""
        self._local.start()

    def stop(self) -> None:
        """Close all connections."""
        for client in (self._local, *self._remote.values()):
            client.stop()

    def _member(self, name: str) -> Member | None:
        return None if self._trust is None else self._trust.membership().member(name)

    def node_for_host(self, host: str) -> str:
        return host if self._member(host) is not None else self._node

    def names(self) -> list[str]:
        members = () if self._trust is None else self._trust.membership().members
        return [member.name for member in members] or [self._node]

    def exports(self, node: str) -> DaemonExports:
        if node in {"", self._node}:
            return self._local
        member = self._member(node)
        if member is None:
            raise NotFound("NoNode", f"node {node} no longer exists")
        client = self._remote.get(member.address)
        if client is None:
            client = DaemonExports(
                self._env, member.address, self._key, trust=self._trust, node=node
            )
            client.start()
            self._remote[member.address] = client
        return client
