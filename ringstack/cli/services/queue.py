"""The `ringstack queue` commands, which repair the logs of the queue service."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from pathlib import Path

import click

from core.errors import Conflict
from core.installation import Installation
from core.real import RealEnv
from core.rpc.queue_damage import Loss
from core.rpc.queue_logs import PLAN, REPAIR, call_logs
from core.timestamps import format_with_offset
from ringstack.cli.options import data_option
from ringstack.services.queues.engine.records import HIDDEN_PREFIX


@click.group()
def queue() -> None:
    """Repair the damaged log of a project's queues and topics."""


@queue.command()
@click.argument("project_id")
@data_option
@click.option("--accept-loss", is_flag=True, help="Repair the log, and lose the listed data.")
def repair(project_id: str, data: Path, *, accept_loss: bool) -> None:
    """Show the data that a repair of a project's log loses.

    Without --accept-loss, the command changes nothing, and exits with status 1 if the log needs
    a repair. `ringstack doctor` lists the affected projects.
    """
    installation = Installation(data)
    if installation.supervisor_pid() is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with `ringstack up`")
    route = f"{project_id}/{REPAIR if accept_loss else PLAN}"
    loss = asyncio.run(call_logs(RealEnv(), installation, route, Loss))
    if loss == Loss():
        click.echo(f"The log of project {project_id} has no known damage.")
        return
    click.echo("The repair has lost this data:" if accept_loss else "A repair loses this data:")
    for line in [*describe(loss)] or ["Nothing. An earlier repair was interrupted."]:
        click.echo(f"- {line}")
    if not accept_loss:
        click.echo(
            "Nothing was changed. First bring back every device that is down, because it may hold "
            "an intact replica. If the damage remains, add --accept-loss."
        )
        sys.exit(1)


def describe(loss: Loss) -> Iterator[str]:
    """Yield the description of each kind of lost data."""
    if loss.has_lost_checkpoint:
        yield (
            "The checkpoint, with every queue, topic, subscription, quota and message that no "
            "remaining log entry contains. Message IDs and receipt handles may change."
        )
    if loss.entries:
        since = _time(loss.since_ms, "the start of the log")
        yield (
            f"The changes in {loss.entries} log {'entry' if loss.entries == 1 else 'entries'} "
            f"between {since} and {_time(loss.until_ms, 'now')}. Their sent messages are lost, and "
            "their deleted messages are delivered again. Their changes to queues, topics, "
            "subscriptions and access policies are undone, so check these afterwards."
        )
    for name, count in sorted(loss.messages.items()):
        is_outbox = name.startswith(HIDDEN_PREFIX)
        holder = f"for subscription {name[1:]}" if is_outbox else f"in queue {name}"
        yield f"{count} message{'s' * (count != 1)} {holder}."
    for name in loss.reset_queues:
        yield f"The settings and the policy of queue {name}, which gets the defaults."
    for source in loss.subscriptions:
        yield f"A subscription to {source.replace(':', ' ')}, with its undelivered messages."


def _time(time_ms: int, default: str) -> str:
    return format_with_offset(time_ms * 1000) if time_ms else default
