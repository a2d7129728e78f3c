"""Table of encrypted user secrets, such as EC2 keys, TOTP seeds and certificates."""

from __future__ import annotations

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.columns import NAME_CHARS, id_column, object_column, reference, text_column

# An EC2 credential's ID is the SHA-256 of its first access key; `lookup` is the SHA-256 of its
# current one.
credential = sa.Table(
    "identity_credential",
    metadata,
    id_column(),
    reference("user_id", "identity_user.id", index=True),
    text_column("project_id", nullable=True, index=True),
    text_column("type", NAME_CHARS),
    text_column("lookup", nullable=True, unique=True),
    sa.Column("encrypted_blob", sa.LargeBinary, nullable=False),
    object_column("extra"),
)
