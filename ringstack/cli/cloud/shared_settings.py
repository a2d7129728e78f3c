"""Changes to the shared settings of a running node in a cluster."""

from __future__ import annotations

import asyncio
import time

import click

from core.errors import Conflict, Unavailable
from core.installation import Config, Installation
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.cluster_state.settings import items
from ringstack.noded.cluster_state.settings.state import (
    active_state,
    copies_directory,
    locked,
    write_state,
)
from ringstack.settings.desired import DesiredSettings

PUBLISH_TIMEOUT_S = 30.0
POLL_S = 0.1


def settings_authority(installation: Installation) -> str:
    """Return the place that stores the shared settings, for a message."""
    return "the database" if has_controllers(installation) else "the primary node"


async def _check_authority(installation: Installation) -> None:
    if has_controllers(installation):
        from ringstack.noded.cluster_state.settings.sync import check_database

        await check_database(installation)
    else:
        from ringstack.noded.cluster_state.settings.primary_rows import check_primary

        await check_primary(installation)


def save_and_publish(desired: DesiredSettings, config: Config) -> None:
    """Save the settings file of a running node, and apply its shared settings to all nodes.

    Raises:
        Unavailable: The database or the primary node is unreachable. The message states whether
            the change is pending.
        Conflict: Another node has changed the same setting.
        Refused: The file is not writable.
    """
    installation, shared = desired.installation, desired.shared
    assert shared is not None
    changes = shared.changed_items(config)
    labels = ", ".join(map(items.label, changes))
    if changes:
        try:
            asyncio.run(_check_authority(installation))
        except Unavailable:
            raise Unavailable(
                "NoDatabase",
                f"cannot change {labels}, because all nodes share it and this node cannot reach "
                f"{settings_authority(installation)}: try again later, or on another node",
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
                "the change is saved, but is pending until this node's noded reaches "
                f"{settings_authority(installation)}: see `ringstack doctor`",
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
        state = active_state(installation)
        if state is not None and items.PASSWORD not in state.unshared:
            state.proposals[items.PASSWORD] = password.encode()
            write_state(installation, state)
