"""The backup that precedes every migration of a node's files or of the database."""

from __future__ import annotations

import itertools
import time
from pathlib import Path

from core.backup_status import backup_directory
from core.errors import RingstackError, Unavailable
from core.installation import Installation
from ringstack.noded.backup.create import create_local_archive


def back_up_before_upgrade(installation: Installation, database_url: str = "") -> Path:
    """Write a new archive into the data directory, and return its path.

    An earlier archive is never replaced, because it may be the only one from before an interrupted
    upgrade. `database_url` replaces the applied PostgreSQL URL.

    Raises:
        Unavailable: The backup failed.
    """
    stem = time.strftime("before-upgrade-%Y%m%dT%H%M%SZ", time.gmtime())
    names = itertools.chain([f"{stem}.age"], (f"{stem}-{n}.age" for n in itertools.count(2)))
    paths = (backup_directory(installation) / name for name in names)
    path = next(path for path in paths if not path.exists())
    try:
        create_local_archive(installation, path, database_url)
    except (RingstackError, OSError) as error:
        reason = error.message if isinstance(error, RingstackError) else error
        raise Unavailable("BackupFailed", f"the backup failed: {reason}") from error
    return path
