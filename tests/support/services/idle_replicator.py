"""Replication settings for APIs on the in-memory store, which has no change record."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from core.auth.issuer import Issuer
from proxy.encryption.store import EncryptedStore
from proxy.replication import targets
from store.master_keys import FixedMasterKeys


class IdleReplicator:
    """A `ReplicationService` that accepts every target without a connection, and copies nothing."""

    def __init__(self, store: EncryptedStore, masters: FixedMasterKeys) -> None:
        self._store, self._masters = store, masters
        calls = dict.fromkeys(("status", "request_scan"), lambda _: asyncio.sleep(0))
        self.changes = SimpleNamespace(backlogs=SimpleNamespace(**calls))

    async def put_target(
        self, account: str, name: str, request: targets.TargetRequest, issuer: Issuer
    ) -> str:
        sealed = targets.seal(request, account, issuer, self._masters.current(), bytes(16))
        await self._store.update_account(account, {targets.PREFIX + name: sealed})
        return ""
