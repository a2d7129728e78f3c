"""The `[backup]` table of `ringstack.toml`."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

LOADING, UNCONFIRMED = "loading", "unconfirmed"  # The values of `recovery`.
_BUCKET_URL = r"https?://[A-Za-z0-9.\[\]:-]{1,255}/[a-z0-9][a-z0-9.-]{2,62}(/[\w-][\w.-]*)*/?"


# `config.json` omits the defaults, so that a node can return to a release without the newer keys.
class BackupSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Scheduled backups, which the primary node creates."""

    interval_hours: Annotated[
        int, Meta(ge=0, le=168, description="Hours between backups. 0 disables scheduled backups.")
    ] = 24
    keep_days: Annotated[
        int, Meta(ge=1, le=365, description="Number of daily backups that each destination keeps.")
    ] = 14
    keep_weeks: Annotated[
        int, Meta(ge=0, le=520, description="Number of weekly backups that the repository keeps.")
    ] = 8
    keep_months: Annotated[
        int, Meta(ge=0, le=240, description="Number of monthly backups that the repository keeps.")
    ] = 12
    repository: Annotated[
        str,
        Meta(
            pattern=rf"^(/.*|{_BUCKET_URL})?$",
            description="The repository for backups of all data: the absolute path of a directory, "
            "or `https://HOST/BUCKET[/PREFIX]` with `s3_access_key` and `s3_secret_key`.",
        ),
    ] = ""
    exclude: Annotated[
        tuple[str, ...],
        Meta(
            description="The data that the repository omits: `PROJECT/BUCKET`, or `PROJECT` for "
            "all its buckets and volumes. A project is an ID, or a name in the default domain."
        ),
    ] = ()
    bandwidth_mbit_s: Annotated[
        int, Meta(ge=0, description="The limit for uploads to the repository. 0 means no limit.")
    ] = 0
    prune: Annotated[
        bool, Meta(description="Delete expired backups from the repository after a scheduled one.")
    ] = True
    recovery: Annotated[
        Literal["", "loading", "unconfirmed"],
        Meta(
            description="The progress of a restore on new machines. Only `ringstack backup "
            "restore-cloud` and `ringstack backup confirm` should change it.",
            extra={"kept": True},
        ),
    ] = ""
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
    s3_region: Annotated[str, Meta(min_length=1, description="Region of the S3 service.")] = (
        "us-east-1"
    )
    s3_access_key: Annotated[str, Meta(description="Access key ID for the S3 service.")] = ""
    s3_secret_key: Annotated[
        str, Meta(description="Secret access key for the S3 service.", extra={"secret": True})
    ] = ""

    def __post_init__(self) -> None:
        if self.s3_endpoint and not (self.s3_bucket and self.s3_access_key and self.s3_secret_key):
            raise ValueError("s3_endpoint also requires s3_bucket, s3_access_key and s3_secret_key")
        if self.repository.startswith("http") and not (self.s3_access_key and self.s3_secret_key):
            raise ValueError("a repository in S3 also requires s3_access_key and s3_secret_key")
