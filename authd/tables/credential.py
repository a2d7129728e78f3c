"""Table of encrypted user secrets, such as EC2 keys, TOTP seeds and certificates."""

from __future__ import annotations

from typing import Annotated, TypedDict

from authd.tables.metadata import metadata
from core.json_types import JsonObject
from core.sql.table import Id, Indexed, Name, column, define_table, reference


class CredentialRow(TypedDict):
    """An encrypted secret of a user."""

    # An EC2 credential's ID is the SHA-256 of its first access key; `lookup` is the SHA-256 of its
    # current one.
    id: Id
    user_id: Annotated[str, reference("identity_user.id", index=True)]
    project_id: Indexed | None
    type: Name
    lookup: Annotated[str | None, column(unique=True)]
    encrypted_blob: bytes
    extra: JsonObject


credential = define_table("identity_credential", metadata, CredentialRow)
