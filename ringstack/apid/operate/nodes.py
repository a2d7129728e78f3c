"""Status of each cluster node, queried from its node daemon."""

from __future__ import annotations

import asyncio
from typing import Any

from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from core.rpc.link import Link
from core.rpc.membership import Member, Membership
from core.rpc.mtls import Trust
from ring.local import devices_of
from ring.store import RingStore
from ringstack.noded import wire
from ringstack.noded.gossip import call_node
from ringstack.noded.primary import membership_of

RESPONSE_TIMEOUT_S = 3.0


async def node_statuses(
    env: Env, installation: Installation, membership: Membership
) -> list[dict[str, Any]]:
    """Query each node for the versions of its newest ring and membership list."""
    trust = Trust(installation.identity)
    key = installation.secrets().cluster_key
    store = RingStore(installation.ring)
    epoch = store.current()
    lost = {device.node for device in store.draft().lost} if store.has_draft() else set()

    async def query_member(member: Member) -> dict[str, Any]:
        link = Link(env, member.address, key, trust=trust)
        status = None
        try:
            if await link.wait_up(RESPONSE_TIMEOUT_S):
                status = wire.decode(await call_node(link, wire.STATUS), wire.NodeStatus)
        except RingstackError:
            status = None
        finally:
            link.close()
        return {
            "name": member.name,
            "address": member.address,
            "region": member.ring_region,
            "zone": member.zone,
            "devices": 0 if epoch is None else len(devices_of(epoch.devices, member.name)),
            "keeper": member.name == membership.keeper,
            "controller": member.name in membership.controllers,
            "lost": member.name in lost,
            "up": status is not None,
            "ring": None if status is None else status.ring,
            "list": None if status is None else status.roster,
        }

    return list(await asyncio.gather(*(query_member(member) for member in membership.members)))


async def all_node_statuses(env: Env, installation: Installation) -> list[dict[str, Any]]:
    """Return the status of all nodes, including for a single-node cloud."""
    config = installation.config()
    if config.cluster_listen is not None:
        return await node_statuses(env, installation, membership_of(installation))
    epoch = RingStore(installation.ring).current()
    return [
        {
            "name": config.node,
            "address": "",
            "region": config.ring_region,
            "zone": config.zone,
            "devices": 0 if epoch is None else len(devices_of(epoch.devices, config.node)),
            "keeper": True,
            "controller": False,
            "lost": False,
            "up": True,
            "ring": None if epoch is None else epoch.number,
            "list": None,
        }
    ]
