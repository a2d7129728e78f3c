"""The transfer of the shared items to a node that joins."""

from __future__ import annotations

import time
from collections.abc import Mapping

from core.errors import Unavailable
from core.installation import Installation
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.cluster_state.settings import local_copy, primary_rows
from ringstack.noded.cluster_state.settings.merge import Entry
from ringstack.noded.cluster_state.settings.state import active_state, is_sharing, locked

SETTLE_TIMEOUT_S = 15.0
POLL_S = 0.1
Exported = dict[str, tuple[int, bytes | None]]


def wait_until_published(installation: Installation) -> None:
    """Wait until this node's record holds the cloud's values, or raise Unavailable.

    Otherwise a node that joins just after `ringstack up --tls` would start without HTTPS.
    """
    deadline = time.monotonic() + SETTLE_TIMEOUT_S
    while True:
        state = active_state(installation)
        if not (has_controllers(installation) if state is None else state.proposals):
            return
        if time.monotonic() > deadline:
            text = "a change of the shared settings is pending: see `ringstack doctor`, and retry"
            raise Unavailable("Pending", text)
        time.sleep(POLL_S)


def export_entries(installation: Installation) -> Exported:
    """Return the rows for a node that has been admitted. Raises OSError."""
    if not is_sharing(installation):
        return {}
    if has_controllers(installation):
        state = active_state(installation)
        rows = {} if state is None else state.base
    else:
        primary_rows.seed(installation)
        rows = primary_rows.read_rows(installation)
    return {name: (entry.version, entry.value) for name, entry in rows.items()}


def import_entries(
    installation: Installation, exported: Mapping[str, tuple[int, bytes | None]]
) -> None:
    """Give a joining node the result of another node's `export_entries`. Raises OSError."""
    entries = {name: Entry(*pair) for name, pair in exported.items()}
    scope = local_copy.scope_of(installation, has_database=has_controllers(installation))
    with locked(installation):
        files = local_copy.scan(installation)
        scope = scope._replace(keeps_differences=False)
        steps = local_copy.compare(installation, None, files, entries, scope)
        local_copy.apply(installation, local_copy.new_state(installation), files, steps)
