"""The `[backup]` table of `ringstack.toml`."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta


class BackupSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Scheduled backups of the database and the keys, which the primary node creates."""

    interval_hours: Annotated[
        int, Meta(ge=0, le=168, description="Hours between backups. 0 disables scheduled backups.")
    ] = 24
    keep_days: Annotated[
        int, Meta(ge=1, le=365, description="Number of daily archives that each destination keeps.")
    ] = 14
    directory: Annotated[
        str,
        Meta(
            pattern=r"^(/.*)?$",
            description="Absolute path of an existing directory that also receives each archive.",
        ),
    ] = ""
    s3_endpoint: Annotated[
        str,
        Meta(
            pattern=r"^(https?://[A-Za-z0-9.\[\]:-]{1,255}/?)?$",
            description="URL of another S3 service that also receives each archive.",
        ),
    ] = ""
    s3_bucket: Annotated[
        str,
        Meta(
            pattern=r"^([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])?$",
            description="Bucket in that S3 service. It is created if it does not exist.",
        ),
    ] = ""
    s3_region: Annotated[str, Meta(min_length=1, description="Region of that bucket.")] = (
        "us-east-1"
    )
    s3_access_key: Annotated[str, Meta(description="Access key ID for that bucket.")] = ""
    s3_secret_key: Annotated[
        str, Meta(description="Secret access key for that bucket.", extra={"secret": True})
    ] = ""

    def __post_init__(self) -> None:
        if self.s3_endpoint and not (self.s3_bucket and self.s3_access_key and self.s3_secret_key):
            raise ValueError("s3_endpoint also requires s3_bucket, s3_access_key and s3_secret_key")
