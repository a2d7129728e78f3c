"""Table of encrypted user secrets, such as EC2 keys, TOTP seeds and certificates."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from authd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, column, define_table, reference


class CredentialRow(TypedDict):
    """A row of `identity_credential`."""

    # An EC2 credential's ID is the SHA-256 of its first access key; `lookup` is the SHA-256 of its
    # current one.
    id: Id
    user_id: Annotated[str, reference("identity_user.id", index=True)]
    project_id: Indexed | None
    type: Name
    lookup: Annotated[str | None, column(unique=True)]
    encrypted_blob: bytes
    extra: Any


credential = define_table("identity_credential", metadata, CredentialRow)
