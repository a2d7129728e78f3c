"""Table of each user's last used TOTP window and consecutive failure count."""

from __future__ import annotations

from typing import Annotated, TypedDict

from authd.tables.metadata import metadata
from core.sql.table import define_table, reference


class PasscodeRow(TypedDict):
    """The TOTP replay and throttling state of a user."""

    id: Annotated[str, reference("identity_user.id", primary_key=True)]
    used_window: int
    failed_count: int
    failed_us: int


passcode = define_table("identity_passcode", metadata, PasscodeRow)
