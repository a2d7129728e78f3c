"""Storage of scoped access keys: S3 keys that are limited by bucket, permission and time.

A scoped key is a credential with its own type and without a `lookup` value. Code that accepts EC2
credentials therefore never finds a scoped key. Neither does a release that cannot enforce scopes.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from authd.credential import credentials
from authd.credential.credentials import SCOPED, DecryptedCredential
from authd.vault import Vault
from core.auth.identity import Identity
from core.auth.key_scope import OPERATOR_ROLES, READER_ROLES, scope_policy
from core.decoding import DECODE_ERRORS
from core.sql import rows
from core.sql.database import Connection

BUCKETS_MAX = 100  # Keeps the key's policy below the maximum size of a policy.
BUCKET_NAME = r"[A-Za-z0-9._-]{1,63}"


class ScopedKey(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The blob of a scoped key. A blob with an unknown field is invalid, as it may be a limit.

    Attributes:
        buckets: The bucket names, or None for all buckets of the project.
        expires_us: The first moment at which the key is no longer valid, or 0 for no expiry.
    """

    access: str
    secret: str
    permission: Literal["read", "read-write"]
    buckets: tuple[Annotated[str, msgspec.Meta(pattern=rf"\A{BUCKET_NAME}\Z")], ...] | None
    expires_us: int


def new_row(user_id: str, project_id: str, key: ScopedKey) -> DecryptedCredential:
    """Return the credential for a new scoped key."""
    return {
        "id": credentials.ec2_id(key.access),
        "user_id": user_id,
        "project_id": project_id,
        "type": SCOPED,
        "blob": msgspec.json.encode(key).decode(),
        "extra": {},
    }


def parse(row: DecryptedCredential) -> ScopedKey | None:
    """Return the scoped key in a credential, or None if the credential is not a valid one."""
    if row["type"] != SCOPED:
        return None
    try:
        key = msgspec.json.decode(row["blob"], type=ScopedKey)
    except DECODE_ERRORS:
        return None
    return key if row["id"] == credentials.ec2_id(key.access) else None


async def find(
    db: Connection, vault: Vault, access: str
) -> tuple[DecryptedCredential, ScopedKey] | None:
    """Return the credential and the scoped key with this access key ID, or None."""
    stored = await rows.first_by(db, credentials.TABLE, id=credentials.ec2_id(access), type=SCOPED)
    if stored is None:
        return None
    row = credentials.decrypt_row(vault, stored)
    key = parse(row)
    return None if key is None else (row, key)


def supports_user_name(name: str) -> bool:
    """Return True if a user with this name can have scoped keys.

    For a caller with IAM policies, `aws:username` is the part of the name after the last slash. A
    key of the user `a/b` would therefore satisfy policy conditions that are meant for the user `b`.
    """
    return "/" not in name


def policy_for(key: ScopedKey, owner: Identity) -> str | None:
    """Return the key's policy, limited to the owner's current roles, or None for no access."""
    is_operator = not OPERATOR_ROLES.isdisjoint(owner.roles)
    may_read = is_operator or not READER_ROLES.isdisjoint(owner.roles)
    if not may_read or not supports_user_name(owner.user_name):
        return None
    may_write = is_operator and key.permission == "read-write"
    return scope_policy(owner.project_id, key.buckets, may_write=may_write)
