"""The state of the key manager, and access to its rows and payloads."""

from __future__ import annotations

import base64
import re
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypedDict

import sqlalchemy as sa

from authd.vault import Vault
from core.errors import Unavailable
from core.fair_lock import FairLock
from core.runtime import command
from core.service.base import BaseService
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.key_manager.tables import Acl, EntityRow, entity

REFERENCE = re.compile(r"(?:.*/(secret|container)s/)?([0-9a-f-]{36})/?")
PKCS12_HEADER = re.compile(rb"\x30(\x80|\x82..)\x02\x01\x03", re.DOTALL)  # A sequence, version 3.
PKCS12_TIMEOUT_S = 5.0


@dataclass(frozen=True)
class Service(BaseService):
    """The key manager's dependencies."""

    vault: Vault
    conversion_lock: FairLock = field(default_factory=FairLock)

    def live_rows(self, project_id: str) -> sa.ColumnElement[bool]:
        """Return the condition for a project's entities that have not expired."""
        expires_us = entity.c.expires_us
        is_live = sa.or_(expires_us.is_(None), expires_us > self.now_us())
        return sa.and_(entity.c.project_id == project_id, is_live)

    async def find(self, db: Connection, project_id: str, reference: str) -> EntityRow | None:
        """Return the project's entity for a UUID or a URL, of which only the end is read."""
        if (match := REFERENCE.fullmatch(reference)) is None:
            return None
        query = sa.select(entity).where(self.live_rows(project_id), entity.c.id == match[2])
        row = await rows.fetch_one(db, query)
        return row if row and match[1] in {None, row["kind"]} else None

    async def encrypt(self, secret_id: str, content_type: str, data: bytes) -> Partial[EntityRow]:
        """Return the columns that store a payload. Call this outside write transactions.

        Raises:
            Unavailable: The payload is a PKCS#12 bundle, and its conversion failed or timed out.
        """
        bundle_pem = None
        if PKCS12_HEADER.match(data):
            program = sys.executable, "-I", str(Path(__file__).with_name("pkcs12.py"))
            async with self.conversion_lock:
                try:
                    result = await command.run(*program, data=data, timeout_s=PKCS12_TIMEOUT_S)
                except Unavailable as error:
                    message = "The PKCS#12 bundle could not be read in time. Try again, or export "
                    raise Unavailable(error.code, message + "it with fewer iterations.") from error
            if result.status:
                raise Unavailable("NoConversion", "The PKCS#12 bundle could not be read.")
            # A bundle with a password is a valid secret, although no listener can use it.
            if result.output:
                bundle_pem = self.vault.encrypt(f"bundle/{secret_id}", result.output.decode())
        payload = self.vault.encrypt(f"secret/{secret_id}", base64.b64encode(data).decode())
        return {"content_type": content_type, "payload": payload, "bundle_pem": bundle_pem}

    def decrypt(self, row: EntityRow) -> bytes:
        """Return a secret's payload, which is empty if the secret has none."""
        if row["payload"] is None:
            return b""
        return base64.b64decode(self.vault.decrypt(f"secret/{row['id']}", row["payload"]))


class EntityAcl(TypedDict):
    """The columns that decide whether an entity is private."""

    id: str
    creator_id: str
    acl: Acl | None


def is_private(row: EntityAcl, user_id: str | None, *, is_change: bool = False) -> bool:
    """Return True if the entity's ACL excludes a user of its project.

    The ACL's users may only read, so a private entity excludes them from a change.
    """
    acl = row["acl"]
    if not acl or acl["project_access"] or user_id == row["creator_id"]:
        return False
    return is_change or user_id not in acl["users"]
