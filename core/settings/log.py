"""The `[log]` table of `ringstack.toml`."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta


class LogSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Level, rotation and retention of the daemon logs and the audit log."""

    level: Annotated[
        Literal["debug", "info", "warning", "error"],
        Meta(description="Lowest level of logged messages. Requests are logged at every level."),
    ] = "info"
    file_mib: Annotated[
        int, Meta(ge=1, description="Size in MiB at which the log of a daemon is rotated.")
    ] = 32
    keep_files: Annotated[
        int, Meta(ge=1, description="Number of rotated files to keep for each daemon.")
    ] = 3
    keep_days: Annotated[
        int, Meta(ge=1, description="Days after which a daemon's rotated file is deleted.")
    ] = 30
    audit_days: Annotated[
        int, Meta(ge=1, description="Days after which audit events are deleted.")
    ] = 365
    audit_mib: Annotated[
        int,
        Meta(
            ge=8,
            description="Space in MiB for audit events of successful changes. Each of the four "
            "other audit streams may use an eighth of this in addition.",
        ),
    ] = 1024
