"""Operator settings for block storage, in `DATA/policy/block-settings.json`.

`backup_target` sends backups to a bucket of any S3 service instead of this cloud's object store.
The file then contains a secret and must be readable only by its owner.

An unknown key or a value of the wrong type prevents startup.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec

from core.errors import Corrupt

FILE = "block-settings.json"
Text = Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
Endpoint = Annotated[str, msgspec.Meta(pattern=r"^https?://[A-Za-z0-9.\[\]:-]{1,255}/?$")]
Bucket = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$")]


class BackupTarget(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An S3 bucket, accessed with path-style requests."""

    endpoint: Endpoint
    bucket: Bucket
    access_key: Text
    secret_key: Text
    region: Text = "us-east-1"


class Settings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Block storage settings.

    If `backup_target` is None, backups go to this cloud's object store.
    """

    backup_target: BackupTarget | None = None


def load(path: Path) -> Settings:
    """Load the settings from a file, or return the defaults if it does not exist.

    Raises:
        Corrupt: The file is invalid, or holds a secret and is accessible to other users.
    """
    try:
        settings = msgspec.json.decode(path.read_bytes(), type=Settings)
        open_to_others = path.stat().st_mode & 0o077
    except FileNotFoundError:
        return Settings()
    except msgspec.MsgspecError as error:
        raise Corrupt("BadSettings", f"{path}: {error}") from None
    if settings.backup_target is not None and open_to_others:
        raise Corrupt("OpenSecrets", f"{path} is readable by other users: run chmod 600 on it")
    return settings
