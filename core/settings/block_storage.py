"""The `[block_storage]` table. Pure."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

Text = Annotated[str, Meta(min_length=1, max_length=255)]
Endpoint = Annotated[str, Meta(pattern=r"^https?://[A-Za-z0-9.\[\]:-]{1,255}/?$")]
Bucket = Annotated[str, Meta(pattern=r"^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$")]


class BackupTarget(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An S3 bucket that stores volume backups instead of this cloud's object store."""

    endpoint: Annotated[
        Endpoint, Meta(description="The URL of the S3 service, which gets path-style requests.")
    ]
    bucket: Annotated[Bucket, Meta(description="The name of an existing bucket.")]
    access_key: Annotated[Text, Meta(description="The access key ID.")]
    secret_key: Annotated[Text, Meta(description="The secret access key.", extra={"secret": True})]
    region: Annotated[Text, Meta(description="The region of the bucket.")] = "us-east-1"


class BlockStorageSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Block storage settings."""

    backup_target: BackupTarget | None = None
