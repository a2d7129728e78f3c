"""Indirect probes, in which every node reports whether it can reach a suspect node.

One node's failure to connect may be a fault of that node or of one link. Automatic evacuation
therefore requires the reports of a majority.
"""

from __future__ import annotations

import asyncio
import contextlib

from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from core.rpc.link import Link
from core.rpc.membership import Member
from core.rpc.mtls import Trust
from ringstack.noded import wire
from ringstack.noded.gossip import call_node

CONNECT_S = 3.0  # Must be shorter than `ringstack.noded.gossip.CALL_S`.
CONCURRENT_PROBES = 128


class NodeProber:
    """Both sides of a probe. This class implements `computed.remote.ClusterNodes`."""

    def __init__(self, env: Env, installation: Installation) -> None:
        self._env = env
        self._trust = Trust(installation.identity)
        self._key = installation.secrets().cluster_key

    def names(self) -> list[str]:
        """Return the names of all nodes."""
        return [member.name for member in self._trust.membership().members]

    def _link(self, member: Member) -> contextlib.closing[Link]:
        link = Link(self._env, member.address, self._key, trust=self._trust, node=member.name)
        return contextlib.closing(link)

    async def reaches(self, name: str) -> bool:
        """Return True if a node's daemon completes a new handshake with this machine."""
        member = self._trust.membership().member(name)
        if member is None:
            return False
        with self._link(member) as link:
            return await link.wait_up(CONNECT_S)

    async def probe(self, suspect: str) -> dict[str, bool]:
        """Return, for each node that responds, whether that node reaches the node `suspect`."""
        reports: dict[str, bool] = {}
        slots = asyncio.Semaphore(CONCURRENT_PROBES)

        async def query(witness: Member) -> None:
            async with slots:
                with self._link(witness) as link, contextlib.suppress(RingstackError):
                    if not await link.wait_up(CONNECT_S):
                        return
                    reports[witness.name] = witness.name == suspect or wire.decode(
                        await call_node(link, wire.PROBE, wire.encode(suspect)), bool
                    )

        await asyncio.gather(*map(query, self._trust.membership().members))
        return reports
