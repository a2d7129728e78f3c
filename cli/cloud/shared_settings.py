"""Changes to the shared settings of a running node with high availability."""

from __future__ import annotations

import asyncio
import time

import click

from cli.settings.desired import DesiredSettings
from core.errors import Conflict, Unavailable
from core.installation import Config, Installation
from noded.cluster_state.settings import items
from noded.cluster_state.settings.state import (
    active_state,
    copies_directory,
    locked,
    write_state,
)

PUBLISH_TIMEOUT_S = 30.0
POLL_S = 0.1


def save_and_publish(desired: DesiredSettings, config: Config) -> None:
    """Save the settings file of a running node, and apply its shared settings to all nodes.

    Raises:
        Unavailable: The database is unreachable. The message states whether the change is pending.
        Conflict: Another node has changed the same setting.
        Refused: The file is not writable.
    """
    installation, shared = desired.installation, desired.shared
    assert shared is not None
    changes = shared.changed_items(config)
    labels = ", ".join(map(items.label, changes))
    if changes:
        from noded.cluster_state.settings.sync import check_database

        try:
            asyncio.run(check_database(installation))
        except Unavailable:
            raise Unavailable(
                "NoDatabase",
                f"cannot change {labels}, because all nodes share it and this node cannot reach "
                "the database: try again later, or on another node",
            ) from None
    desired.file.save()
    shared.propose(config, desired.file)
    if changes:
        click.echo(f"Applying {labels} to all nodes.")
        _wait_until_published(installation, changes)
        click.echo("Each node restarts the daemons that need it. Servers keep running.")


def _wait_until_published(installation: Installation, changes: items.Values) -> None:
    deadline = time.monotonic() + PUBLISH_TIMEOUT_S
    while (state := active_state(installation)) is None or state.proposals.keys() & changes.keys():
        if time.monotonic() > deadline:
            raise Unavailable(
                "Pending",
                "the change is saved, but is pending until this node's noded reaches the "
                "database: see `ringstack doctor`",
            )
        time.sleep(POLL_S)
    if lost := [items.label(name) for name in changes if state.value(name) != changes[name]]:
        raise Conflict(
            "ConcurrentChange",
            f"another node changed {', '.join(lost)} first, so this node's value is now in "
            f"{copies_directory(installation)}: check `ringstack config show`, and try again",
        )


def share_password(installation: Installation, password: str) -> None:
    """Have every node store the administrator's password, if high availability is enabled."""
    if active_state(installation) is None:
        return
    with locked(installation):
        if (state := active_state(installation)) is not None:
            state.proposals[items.PASSWORD] = password.encode()
            write_state(installation, state)
