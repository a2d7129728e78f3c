"""Table of each user's last used TOTP window and consecutive failure count."""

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
