"""The health query of the managed database cluster. It works on any node, without the database."""

from __future__ import annotations

import asyncio

from core.env import Env
from core.errors import Conflict, Unavailable
from core.installation import Installation
from core.rpc.membership import Member
from ringstack.noded import wire
from ringstack.noded.database_cluster.node_client import NodeClient
from ringstack.noded.database_cluster.record import controller_members, read_record
from ringstack.noded.database_cluster.verdict import ControllerHealth, Health, assess

TIMEOUT_S = 6.0


async def query_health(env: Env, installation: Installation) -> Health | None:
    """Query all controllers within `TIMEOUT_S`, or return None if the database is not managed.

    Raises:
        Corrupt: This node's record or membership list is damaged.
    """
    record = read_record(installation)
    if record is None:
        return None
    client = NodeClient(env, installation)

    async def query(member: Member) -> ControllerHealth:
        try:
            return await client.call(
                member, wire.DATABASE_HEALTH, None, ControllerHealth, TIMEOUT_S
            )
        except Unavailable:
            return ControllerHealth(member.name, is_reachable=False)
        except Conflict as error:
            problem = error.message.removeprefix(f"node {member.name}: ")
            return ControllerHealth(member.name, problem=problem)

    members = controller_members(record, client.trust.membership())
    return assess(await asyncio.gather(*map(query, members)))
