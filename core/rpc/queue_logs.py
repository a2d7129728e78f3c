"""The queue daemon's internal routes that check and repair the logs of projects."""

from __future__ import annotations

from typing import TypeVar

import msgspec

from core.env import Env
from core.errors import Unavailable
from core.http.client import Reply
from core.installation import Installation
from core.rpc.queue_client import TIMEOUT_S, QueueClient

LOGS_PATH = "/logs/"  # Returns a `Problem` for each affected project.
# These follow `LOGS_PATH` and a project ID. CHECK returns a `Problem`, and the others a `Loss`.
CHECK, PLAN, REPAIR = "check", "plan", "repair"

T = TypeVar("T")


class Problem(msgspec.Struct):
    """The reasons why a project's clients are not served. Both are empty in a healthy project.

    Attributes:
        error: The error with which all requests fail.
        is_damaged: Whether the cause of `error` is a damaged log.
        unreadable: The number of messages that cannot be delivered, by queue name.
    """

    project_id: str
    error: str = ""
    is_damaged: bool = False
    unreadable: dict[str, int] = {}


class Loss(msgspec.Struct):
    """The data that the repair of a project gives up.

    Attributes:
        is_stopped: Whether the project's log cannot be replayed.
        entries: The number of damaged or missing log entries, whose contents are unknown.
        since_ms: The time of the last intact change before these entries, or 0 if there is none.
        until_ms: The time of the first intact change after them, or 0 if there is none.
        messages: The number of known messages that have lost their payloads, by queue name.
        reset_queues: The queues whose records are lost, and which get the default settings.
        subscriptions: The sources of the subscriptions that have lost a part of their records.
    """

    is_stopped: bool = False
    has_lost_checkpoint: bool = False
    entries: int = 0
    since_ms: int = 0
    until_ms: int = 0
    messages: dict[str, int] = {}
    reset_queues: list[str] = []
    subscriptions: list[str] = []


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
