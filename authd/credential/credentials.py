"""Encrypted storage of user credentials. EC2 credentials sign S3 and EC2 requests."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import NotRequired, TypedDict, cast

import msgspec
import sqlalchemy as sa

from authd import revocations
from authd.lookup import get_or_404
from authd.tables import credential
from authd.tables.credential import CredentialRow
from authd.vault import Vault
from core.api.fault import Fault, bad_request, conflict, forbidden, not_found
from core.auth.revocation import CREDENTIAL, USER
from core.decoding import DECODE_ERRORS
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

TABLE = credential.credential
PER_USER_MAX = 500
USER_BATCH_SIZE = 5000  # User IDs per SQL statement.
EC2 = "ec2"
SCOPED = "scoped-s3"  # See `authd.credential.scoped_keys`.
NAME, CREATED, CONSOLE = "name", "created_us", "console"  # Keys in an access key's `extra`.
# Immutable fields that bind an EC2 credential to the delegation that created it.
DELEGATION_FIELDS = ("trust_id", "app_cred_id", "access_token_id", "access_id")


class DecryptedCredential(TypedDict):
    """A credential with its secret in the plaintext `blob`."""

    id: str
    user_id: str
    project_id: str | None
    type: str
    blob: str
    extra: JsonObject


class Ec2Blob(TypedDict):
    """The keys that the service reads from the blob of an EC2 credential."""

    access: str
    secret: NotRequired[str | None]
    trust_id: NotRequired[str | None]
    app_cred_id: NotRequired[str | None]


class Ec2Key(TypedDict):
    """An access key's secret and owner, and the delegation that created the key, if any."""

    access: str
    secret: str
    user_id: str
    project_id: str | None
    trust_id: str | None
    application_credential_id: str | None
    status: str | None
    session_policy: str  # Limits the key of an IAM user, as it would limit a session.


def ec2_id(access: str) -> str:
    """Return the credential ID for an access key."""
    return hashlib.sha256(access.encode()).hexdigest()


def new_ec2_row(user_id: str, project_id: str, blob: Ec2Blob) -> DecryptedCredential:
    """Return the credential for a new access key."""
    return {
        "id": ec2_id(blob["access"]),
        "user_id": user_id,
        "project_id": project_id,
        "type": EC2,
        "blob": msgspec.json.encode(blob).decode(),
        "extra": {},
    }


def parse_ec2_blob(blob: str) -> Ec2Blob:
    """Parse an EC2 credential's JSON blob.

    Raises:
        Fault: The blob is malformed or has no `access` (400).
    """
    try:
        fields = msgspec.json.decode(blob)
    except DECODE_ERRORS:
        raise bad_request("Invalid blob in credential") from None
    if not isinstance(fields, dict) or not fields:
        raise bad_request("Expecting to find blob in credential.")
    for name in ("access", "secret"):
        value = fields.get(name)
        if (value is None and name == "access") or not isinstance(value, str | None):
            raise bad_request(f"Expecting to find {name} in credential.")
    return cast("Ec2Blob", fields)


async def get(db: Connection, vault: Vault, credential_id: str) -> DecryptedCredential:
    """Return a credential with its `blob` decrypted, or raise a 404 Fault."""
    return decrypt_row(vault, await get_or_404(db, TABLE, "credential", credential_id))


def decrypt_row(vault: Vault, row: CredentialRow) -> DecryptedCredential:
    """Return the row with a decrypted `blob` instead of `encrypted_blob`."""
    return {
        "id": row["id"],
        "user_id": row["user_id"],
        "project_id": row["project_id"],
        "type": row["type"],
        "blob": vault.decrypt(row["id"], row["encrypted_blob"]),
        "extra": row["extra"],
    }


async def get_ec2(db: Connection, vault: Vault, access: str) -> Ec2Key | None:
    """Return an EC2 access key, or None if it is unknown or has no secret."""
    matches = await rows.filter_by(db, TABLE, lookup=ec2_id(access))
    if not matches:
        return None
    row = decrypt_row(vault, matches[0])
    blob = parse_ec2_blob(row["blob"])
    secret = blob.get("secret")
    if not secret:
        return None
    return {
        "access": blob["access"],
        "secret": secret,
        "user_id": row["user_id"],
        "project_id": row["project_id"],
        "trust_id": blob.get("trust_id"),
        "application_credential_id": blob.get("app_cred_id"),
        "status": row["extra"].get("status"),
        "session_policy": str(row["extra"].get("session_policy") or ""),
    }


async def list_for_user(
    db: Connection, vault: Vault, user_id: str, credential_type: str
) -> list[DecryptedCredential]:
    """Return a user's decrypted credentials of one type, such as `ec2` or `totp`."""
    credential_rows = await rows.filter_by(db, TABLE, user_id=user_id, type=credential_type)
    return [decrypt_row(vault, row) for row in credential_rows]


async def list_user_ids(db: Connection) -> list[str]:
    """Return the IDs of all users that have a credential."""
    statement = sa.select(TABLE.c.user_id).distinct().order_by(TABLE.c.user_id)
    return await rows.fetch_values(db, statement)


async def list_for_users(
    db: Connection, user_ids: Sequence[str], credential_type: str | None
) -> list[CredentialRow]:
    """Return the users' encrypted credentials, sorted by ID, optionally of one type only."""
    credential_rows: list[CredentialRow] = []
    for start in range(0, len(user_ids), USER_BATCH_SIZE):
        statement = sa.select(TABLE).where(
            TABLE.c.user_id.in_(user_ids[start : start + USER_BATCH_SIZE])
        )
        if credential_type is not None:
            statement = statement.where(TABLE.c.type == credential_type)
        credential_rows += await rows.fetch_all(db, statement)
    return sorted(credential_rows, key=lambda row: row["id"])


async def create(db: Connection, vault: Vault, row: DecryptedCredential) -> None:
    """Encrypt and store a credential that has a plaintext `blob`.

    Raises:
        Fault: The user has too many credentials (403), or the access key is in use (409).
    """
    if await rows.count(db, TABLE, TABLE.c.user_id == row["user_id"]) >= PER_USER_MAX:
        raise forbidden(
            f"Unable to create additional credentials, maximum of {PER_USER_MAX} already "
            "exceeded for user."
        )
    if await rows.by_id(db, TABLE, row["id"]) is not None:
        raise conflict(
            f"Conflict occurred attempting to store credential - {row['id']} already exists."
        )
    encrypted = await _encrypt_row(db, vault, row)
    await rows.insert(db, TABLE, encrypted)


async def _encrypt_row(db: Connection, vault: Vault, row: DecryptedCredential) -> CredentialRow:
    """Return the row encrypted for storage.

    Raises:
        Fault: Another credential has the same access key (409).
    """
    lookup = None
    if row["type"].lower() == EC2:
        lookup = ec2_id(parse_ec2_blob(row["blob"])["access"])
        for other in await rows.filter_by(db, TABLE, lookup=lookup):
            if other["id"] != row["id"]:
                raise conflict(
                    "Conflict occurred attempting to store credential - Duplicate entry."
                )
    return {
        "id": row["id"],
        "user_id": row["user_id"],
        "project_id": row["project_id"],
        "type": row["type"],
        "lookup": lookup,
        "encrypted_blob": vault.encrypt(row["id"], row["blob"]),
        "extra": row["extra"],
    }


async def get_by_access(db: Connection, vault: Vault, access: str) -> DecryptedCredential:
    """Return the EC2 credential with this access key, or raise a 404 Fault."""
    matches = await rows.filter_by(db, TABLE, lookup=ec2_id(access))
    if not matches:
        raise not_found("credential", access)
    return decrypt_row(vault, matches[0])


async def update(
    db: Connection, vault: Vault, old: DecryptedCredential, new: DecryptedCredential, now_us: int
) -> None:
    """Update a credential. For an EC2 credential, revoke the previous key."""
    await rows.update(db, TABLE, old["id"], await _encrypt_row(db, vault, new))
    await _revoke(db, old, now_us)


async def delete(db: Connection, row: DecryptedCredential, now_us: int) -> None:
    """Delete a credential."""
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    await _revoke(db, row, now_us)


async def _revoke(db: Connection, row: DecryptedCredential, now_us: int) -> None:
    if row["type"].lower() not in {EC2, SCOPED}:
        return
    try:
        access = parse_ec2_blob(row["blob"])["access"]
    except Fault:  # The previous release stores any blob under the type SCOPED.
        return
    await revocations.add_under_parent(db, (USER, row["user_id"]), CREDENTIAL, access, now_us)


async def delete_for_project(db: Connection, project_id: str) -> None:
    """Delete the credentials of a project that is being deleted.

    The project's deletion revokes their tokens and keys.
    """
    await rows.delete(db, TABLE, TABLE.c.project_id == project_id)
