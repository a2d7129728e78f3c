"""Ordered table of revocations, retained for the maximum token lifetime."""

from __future__ import annotations

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.columns import text_column, time_column

revocation = sa.Table(
    "identity_revocation",
    metadata,
    sa.Column("number", sa.Integer, primary_key=True, autoincrement=True),
    text_column("kind", 32),
    text_column("key", 255),
    time_column("until_us"),
    text_column("parent", 128, index=True),  # Usually empty; see authd/revocations.py.
    sqlite_autoincrement=True,
)
