"""Copies of the access keys in the API process, for lookups while a shared database is away.

A proxy caches only the keys that it has looked up itself. During a failover, a client's requests
can reach another proxy or another node for the first time. Each API process therefore loads the
permanent keys in advance. A copy is used only if the database is unavailable, and only if no known
revocation event affects it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial

import sqlalchemy as sa

from authd.credential import credentials, scoped_keys
from authd.credential.access_keys import get_key_holder
from authd.service import Service
from authd.tables.credential import CredentialRow
from core.auth.identity_wire import KeyReply
from core.auth.key_cache import KeyCache
from core.errors import RingstackError, Unavailable
from core.sql import rows

log = logging.getLogger("ringstack.authd")

PRELOADED_KEYS_MAX = 2000
SCAN_INTERVAL_S = 5.0
LOOKUP_INTERVAL_S = 0.02  # Leaves the event loop to client requests.
RELOAD_AFTER_US = 1200_000_000  # Well within the lifetime of a key's identity, which is an hour.


class KeyReserve:
    """Access key lookups that fall back to an earlier result."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._cache = KeyCache(service.now_us, service.revoked, partial(get_key_holder, service))

    async def lookup(self, access: str, token: str) -> KeyReply | None:
        """Return an access key, or None if it is not valid.

        Raises:
            Unavailable: The database is unavailable, and there is no usable copy of the key.
        """
        try:
            return await self._cache.refresh(access, token)
        except Unavailable:
            if (key := self._cache.unchanged(access, token)) is None:
                raise
            return key

    async def preload(self, load_project: Callable[[str], Awaitable[object]]) -> None:
        """Look up the keys whose copies are missing, old or affected by an event.

        `load_project` receives the project ID of each such key. Raises Unavailable.
        """
        table = credentials.TABLE
        query = sa.select(table).where(table.c.type.in_((credentials.EC2, credentials.SCOPED)))
        async with self._service.database.read() as db:
            stored = await rows.fetch_all(db, query.order_by(table.c.id).limit(PRELOADED_KEYS_MAX))
        for row in stored:
            access = self._access_key_id(row)
            if access and self._cache.needs_refresh(access, RELOAD_AFTER_US):
                if (key := await self._cache.refresh(access, "")) is not None:
                    await load_project(key.identity.project_id)
                await asyncio.sleep(LOOKUP_INTERVAL_S)

    async def preload_forever(self, load_project: Callable[[str], Awaitable[object]]) -> None:
        """Call `preload` periodically, until cancelled."""
        while True:
            try:
                await self.preload(load_project)
            except RingstackError as error:
                log.info("could not preload the access keys: %s", error.message)
            await asyncio.sleep(SCAN_INTERVAL_S)

    def _access_key_id(self, row: CredentialRow) -> str:
        """Return the access key ID in a credential, or "" if the credential is unusable."""
        with contextlib.suppress(RingstackError):
            decrypted = credentials.decrypt_row(self._service.vault, row)
            if row["type"] == credentials.EC2:
                return credentials.parse_ec2_blob(decrypted["blob"])["access"]
            if key := scoped_keys.parse(decrypted):
                return key.access
        return ""
