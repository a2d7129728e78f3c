"""The rows of the shared items: one encrypted document for each item.

The key is derived from the cloud's secret key, which every node has and the database lacks.
"""

from __future__ import annotations

import hmac
import os
from collections.abc import Mapping

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from core.errors import Corrupt
from core.sql.database import Connection
from ringstack.noded.cluster_state import documents
from ringstack.noded.cluster_state.settings.merge import Entry

PREFIX = "shared/"
NONCE_BYTES = 12


class Rows:
    """Access to the rows inside the caller's transaction."""

    def __init__(self, cluster_key: bytes) -> None:
        self._cipher = AESGCM(hmac.digest(cluster_key, b"shared settings", "sha256"))

    async def read(self, db: Connection) -> dict[str, Entry]:
        """Return all items by name, or raise Corrupt if a row fails its authentication."""
        entries = {}
        for row_name, (version, body) in (await documents.read_all(db, PREFIX)).items():
            name = row_name.removeprefix(PREFIX)
            entries[name] = Entry(version, None if body is None else self._decrypt(name, body))
        return entries

    async def read_confirmed(self, db: Connection) -> dict[str, Entry]:
        """Return all items, which survive a failover once this write transaction commits."""
        if entries := await self.read(db):
            await documents.confirm(db, PREFIX + min(entries))
        return entries

    async def write(
        self, db: Connection, values: Mapping[str, bytes | None], base: Mapping[str, Entry]
    ) -> dict[str, Entry]:
        """Write values and return their entries, or raise Conflict if a row differs from `base`."""
        entries = {}
        for name, value in values.items():
            body = None if value is None else self._encrypt(name, value)
            expected = base.get(name, Entry()).version
            version = await documents.write(db, PREFIX + name, body, expected_version=expected)
            entries[name] = Entry(version, value)
        return entries

    def _encrypt(self, name: str, value: bytes) -> bytes:
        nonce = os.urandom(NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, value, name.encode())

    def _decrypt(self, name: str, body: bytes) -> bytes:
        try:
            return self._cipher.decrypt(body[:NONCE_BYTES], body[NONCE_BYTES:], name.encode())
        except (InvalidTag, ValueError):
            text = f"the row {PREFIX + name!r} is damaged, or belongs to another cloud"
            raise Corrupt("BadRow", f"{text}: restore the database from a backup") from None
