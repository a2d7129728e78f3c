"""The adoption of protections that the cloud turned on while a node was down.

The node daemon synchronizes only after the proxies have started. Until then, a returning node would
accept passwords over plain HTTP, or store objects without encryption.
"""

from __future__ import annotations

import asyncio
import logging

import msgspec

from core.errors import RingstackError
from core.installation import Installation
from core.real import RealEnv
from core.rpc.link import Link
from core.rpc.mtls import Trust
from ringstack.noded import wire
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.cluster_state.settings import items, local_copy
from ringstack.noded.cluster_state.settings.merge import Entry
from ringstack.noded.cluster_state.settings.state import active_state, locked
from ringstack.noded.gossip import call_node

log = logging.getLogger("ringstack.noded")

TIMEOUT_S = 2.0  # Other nodes may be down, and a start must not wait long for them.
Entries = dict[str, Entry]


def synchronized_protections(installation: Installation) -> Entries:
    """Return the rows of the protections, as this node last synchronized them."""
    state = active_state(installation)
    rows = {} if state is None else state.base
    return {name: row for name, row in rows.items() if name in items.PROTECTED}


def adopt_protections(installation: Installation) -> bool:
    """Turn on the protections for which another node has a newer row. Raises OSError.

    Return True if there was such a row. A protection is never turned off here.
    """
    if (state := active_state(installation)) is None:
        return False
    if all(state.value(name) is not None for name in items.PROTECTED):
        return False
    known = [synchronized_protections(installation), *asyncio.run(_query_peers(installation))]
    newest = {
        name: max((rows.get(name, Entry()) for rows in known), key=lambda row: row.version)
        for name in items.PROTECTED
    }
    newer = {
        name: row
        for name, row in newest.items()
        if row.value is not None and row != state.base.get(name)
    }
    if newer:
        scope = local_copy.scope_of(installation, has_database=has_controllers(installation))
        with locked(installation):
            files = local_copy.scan(installation)
            steps = local_copy.compare(installation, state, files, state.base | newer, scope)
            local_copy.apply(installation, state, files, [s for s in steps if s.name in newer])
            config = installation.config()
            if items.TLS in newer and config.identity:  # The URL of the primary node.
                identity = config.identity.replace("http://", "https://", 1)
                installation.write_config(msgspec.structs.replace(config, identity=identity))
    return bool(newer)


async def _query_peers(installation: Installation) -> list[Entries]:
    trust, key = Trust(installation.identity), installation.secrets().cluster_key

    async def query(name: str, address: str) -> Entries:
        link = Link(RealEnv(), address, key, trust=trust, node=name)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await link.wait_up(TIMEOUT_S)
                return wire.decode(await call_node(link, wire.PROTECTIONS, b""), Entries)
        except (RingstackError, TimeoutError) as error:
            log.info("node %s did not report the shared settings: %r", name, error)
            return {}
        finally:
            link.close()

    own_name = installation.config().node
    peers = [member for member in trust.membership().members if member.name != own_name]
    return await asyncio.gather(*(query(peer.name, peer.address) for peer in peers))
