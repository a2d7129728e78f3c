"""The queue daemon's internal routes that check and repair the logs of projects."""

from __future__ import annotations

from typing import TypeVar

import msgspec

from core.env import Env
from core.errors import Unavailable
from core.http.client import Reply
from core.installation import Installation
from core.rpc.queue_client import TIMEOUT_S, QueueClient

LOGS_PATH = "/logs/"  # Returns a `queue_damage.Problem` for each affected project.
# These follow `LOGS_PATH` and a project ID. CHECK returns a `Problem`, and the others a `Loss`.
CHECK, PLAN, REPAIR = "check", "plan", "repair"

T = TypeVar("T")


def result_of(reply: Reply, result_type: type[T]) -> T:
    """Decode the reply of a route, or raise Unavailable with the daemon's error."""
    if reply.status != 200:
        raise Unavailable(reply.json()["code"], reply.json()["message"])
    return msgspec.json.decode(reply.body, type=result_type)


async def call_logs(
    env: Env,
    installation: Installation,
    route: str,
    result_type: type[T],
    timeout_s: float = TIMEOUT_S,
) -> T:
    """Call a route below `LOGS_PATH` through this node's daemon, or raise Unavailable."""
    client = QueueClient.local(env, installation)
    try:
        return result_of(await client.call(LOGS_PATH + route, timeout_s=timeout_s), result_type)
    finally:
        client.close()
