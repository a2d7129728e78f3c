"""The queue daemon's reports about a damaged log and its repair. Pure."""

from __future__ import annotations

import msgspec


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
