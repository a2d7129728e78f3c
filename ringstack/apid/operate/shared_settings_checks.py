"""The findings about policy files and shared settings, in a cloud of several nodes."""

from __future__ import annotations

from collections.abc import Iterator

from core.errors import Corrupt
from core.installation import Installation
from ringstack.apid.operate.health_checks import Finding
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.cluster_state.settings import items
from ringstack.noded.cluster_state.settings.local_copy import scope_of
from ringstack.noded.cluster_state.settings.state import (
    copies_directory,
    is_sharing,
    read_state,
    read_status,
)

NAME = "shared settings"


def check_shared_settings(installation: Installation) -> Iterator[Finding]:
    """Report this node's pending changes, invalid files and replaced values. This blocks."""
    if not is_sharing(installation):
        return
    try:
        state, status = read_state(installation), read_status(installation)
    except Corrupt as error:
        yield Finding(NAME, False, error.message)
        return
    for problem in status.problems:
        yield Finding(NAME, False, problem)
    if pending := sorted({*status.pending, *(state.proposals if state else ())}):
        labels = ", ".join(map(items.label, pending))
        text = f"this node's change is pending, and other nodes do not have it yet: {labels}"
        yield Finding(NAME, not status.error, text, note=not status.error)
    scope = scope_of(installation, has_database=has_controllers(installation))
    if kept := sorted(state.unshared - scope.excluded if state else ()):
        text = (
            f"this node keeps its own value of {', '.join(map(items.label, kept))}, because the "
            "cloud's value may be weaker: set this node's value on a node that has the cloud's, "
            "or remove it here and restart this node"
        )
        yield Finding(NAME, False, text)
    if status.error:
        yield Finding(NAME, False, f"this node cannot synchronize them: {status.error}")
    elif state is None:
        yield Finding(NAME, True, "this node has not fetched them yet", note=True)
    elif not pending and not status.problems and not kept:
        yield Finding(NAME, True, "this node has the cloud's policies and settings")
    for path in sorted(copies_directory(installation).glob("[!.]*")):
        text = f"the cloud's version replaced this node's, which is now {path}"
        yield Finding(NAME, True, f"{text}: repeat the change, or delete that file", note=True)
