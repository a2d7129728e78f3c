"""What became of a user's one-time passwords: the newest that was used, and how many were wrong since one was right."""

from __future__ import annotations

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.columns import number_column, reference, time_column

passcode = sa.Table(
    "identity_passcode",
    metadata,
    reference("id", "identity_user.id", primary_key=True),
    number_column("used_window"),
    number_column("failed_count"),
    time_column("failed_us"),
)
