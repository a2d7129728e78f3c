"""The `[databases]` table of `ringstack.toml`. Pure."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta


class DatabasesSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of the database service."""

    history_s: Annotated[
        int,
        Meta(
            ge=0,
            le=30 * 86_400,
            description="Period within which a new instance can be restored to a point in time. "
            "Every block that is overwritten in this period stays stored, up to the "
            "project's database quota `history`.",
        ),
    ] = 3600
