"""The node daemon's task for the shared items, which is idle until a second node has joined."""

from __future__ import annotations

import asyncio
import contextlib

from core.installation import Installation
from core.rpc.mtls import Trust
from ringstack.noded.cluster_state.settings.primary_rows import PrimaryRows, rows_path
from ringstack.noded.cluster_state.settings.state import is_sharing
from ringstack.noded.cluster_state.settings.synchronizer import Synchronizer

POLL_S = 1.0


async def follow_shared_settings(installation: Installation, trust: Trust) -> None:
    """Synchronize with the primary node, and with the database once there are controllers."""
    while not is_sharing(installation):  # noqa: ASYNC110 - a file
        await asyncio.sleep(POLL_S)
    with contextlib.closing(PrimaryRows(installation)) as rows:
        synchronizer = Synchronizer(installation, rows)
        while not trust.membership().controllers:
            await synchronizer.run_once()
            await asyncio.sleep(POLL_S)
    rows_path(installation).unlink(missing_ok=True)
    while not installation.config().database:  # noqa: ASYNC110 - a file
        await asyncio.sleep(POLL_S)
    # Imports SQLAlchemy.
    from ringstack.noded.cluster_state.settings.sync import synchronize_forever

    await synchronize_forever(installation)
