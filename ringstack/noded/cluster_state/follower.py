"""The node daemon's loop that keeps the node's files equal to the cluster state in the database."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from core.installation import Installation
from core.rpc.mtls import Trust
from core.sql.database import Connection
from ringstack.noded.backup import recovery_key
from ringstack.noded.cluster_state import cache, documents, sealed_keys, staging, state_rows
from ringstack.noded.cluster_state.documents import Document
from ringstack.noded.cluster_state.poller import Poller
from ringstack.noded.controllers import can_sign
from ringstack.noded.shared_keys import SharedKeys


class Follower:
    """Poller that installs each commit, and repairs files that differ from the rows.

    `on_install` is called after the ring or the membership list may have changed.
    """

    def __init__(
        self, installation: Installation, trust: Trust, on_install: Callable[[], None]
    ) -> None:
        self._installation = installation
        self._trust = trust
        self._on_install = on_install
        self._poller = Poller(installation, "follow the cluster state")
        self._keys = SharedKeys(installation)
        # The rows and the files after the last successful update.
        self._installed: tuple[Document, cache.Cache | None] | None = None
        self._synchronized_keys: object = None

    async def run_forever(self) -> None:
        """Poll the database about once a second, until cancelled."""
        staging.remove_abandoned(self._installation)
        await self._poller.run_forever(self._update)

    async def _update(self) -> None:
        installation = self._installation
        revision, key_rows = await self._poller.read(_read_versions)
        if (revision, cache.read_cache(installation.data)) != self._installed:
            self._installed = revision, await asyncio.to_thread(staging.refresh, installation)
            self._on_install()
        if not can_sign(installation, self._trust.membership()):
            return
        keys = (key_rows, self._keys.digest(), recovery_key.stamp(installation))
        if keys != self._synchronized_keys:
            await asyncio.to_thread(sealed_keys.synchronize, installation)
            self._synchronized_keys = keys


async def _read_versions(db: Connection, _: int) -> tuple[Document, dict[str, int]]:
    revision = await documents.read(db, state_rows.REVISION)
    return revision, await documents.versions(db, sealed_keys.PREFIX)
