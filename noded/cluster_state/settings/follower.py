"""The node daemon's task for the shared items, which is idle without high availability."""

from __future__ import annotations

import asyncio

from core.installation import Installation
from core.rpc.mtls import Trust

POLL_S = 1.0


async def follow_shared_settings(installation: Installation, trust: Trust) -> None:
    """Wait until high availability is enabled, and then synchronize until cancelled."""
    while not (trust.membership().controllers and installation.config().database):  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)
    from noded.cluster_state.settings.sync import synchronize_forever  # Imports SQLAlchemy.

    await synchronize_forever(installation)
