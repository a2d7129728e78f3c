"""The record of a node's last backups, which `ringstack doctor` and the metrics report."""

from __future__ import annotations

from pathlib import Path

import msgspec

from core.clock_skew import SKEW_MAX_S
from core.decoding import DECODE_ERRORS
from core.installation import Config, Installation
from core.real import locked_file, make_directory, write_durably

DIRECTORY = "backup"  # In the data directory.
STATUS_FILE = "status.json"
UNCHECKED_RESTORE = "unchecked-restore"  # Exists from a restore until `ringstack check cloud`.
# The destinations of an archive. `FILE` is `ringstack backup create --output`.
STORE, LOCAL_DIRECTORY, S3, FILE = "store", "directory", "s3", "file"
REPOSITORY = "repository"  # The destination of a backup of all data.
EXTERNAL = (LOCAL_DIRECTORY, S3, FILE, REPOSITORY)
PROGRESS_FILE = "backup-progress"  # In the `run` directory, while a backup of all data is running.


class Copy(msgspec.Struct, frozen=True):
    """An archive that reached a destination.

    `keys_digest` identifies the encryption keys and the recovery key at the time of the backup.
    `directory` is the value of `backup.directory` for a copy there, unless an older release wrote
    it. `is_on_data_disk` is True if that directory was on the data directory's file system.

    For a repository, `directory` is its location and `size_bytes` the bytes sent. `excluded` has
    the omitted projects and buckets, and `unreadable_count` the records whose data was lost.
    """

    name: str
    created_us: int
    size_bytes: int
    keys_digest: str
    directory: str = ""
    is_on_data_disk: bool = False
    excluded: tuple[str, ...] = ()
    unreadable_count: int = 0


class BackupStatus(msgspec.Struct, frozen=True):
    """The results of a node's backups.

    Attributes:
        copies: The last successful copy, by destination.
        errors: The error message of each destination at which the last backup failed.
        state_digest: Identifies the keys, settings and devices at the last complete backup.
    """

    copies: dict[str, Copy] = {}
    errors: dict[str, str] = {}
    state_digest: str = ""

    @property
    def stamp(self) -> int:
        """A number that changes whenever a copy is recorded, and is 0 without copies."""
        return sum(copy.created_us for copy in self.copies.values())

    @property
    def newest_external(self) -> Copy | None:
        """The newest copy outside the cloud's own object store, if there is one.

        A copy on the data directory's file system does not count.
        """
        external = [
            copy
            for destination, copy in self.copies.items()
            if destination in EXTERNAL and not copy.is_on_data_disk
        ]
        return max(external, key=lambda copy: copy.created_us, default=None)


def configured_kinds(config: Config) -> list[str]:
    """Return the kinds of the destinations that a node's settings enable."""
    enabled = {STORE: True, LOCAL_DIRECTORY: config.backup.directory, S3: config.backup.s3_endpoint}
    return [kind for kind, is_enabled in enabled.items() if is_enabled]


def backup_directory(installation: Installation) -> Path:
    """Return the directory that holds the recovery key and the status file."""
    return installation.data / DIRECTORY


def read_status(installation: Installation) -> BackupStatus:
    """Return the backup status, which is empty if the file is missing or damaged."""
    try:
        document = (backup_directory(installation) / STATUS_FILE).read_bytes()
        return msgspec.json.decode(document, type=BackupStatus)
    except (FileNotFoundError, *DECODE_ERRORS):
        return BackupStatus()


def write_status(installation: Installation, status: BackupStatus) -> None:
    """Replace the status file durably, or raise OSError."""
    make_directory(backup_directory(installation))
    write_durably(backup_directory(installation) / STATUS_FILE, msgspec.json.encode(status))


def adopt_copies(installation: Installation, other: BackupStatus, now_us: int) -> None:
    """Record the newer copies that another controller has stored, or raise OSError."""
    status = read_status(installation)
    newer = {
        kind: copy
        for kind, copy in other.copies.items()
        if copy.created_us <= now_us + SKEW_MAX_S * 1e6
        and (kind not in status.copies or status.copies[kind].created_us < copy.created_us)
    }
    if newer:
        errors = {kind: error for kind, error in status.errors.items() if kind not in newer}
        write_status(installation, BackupStatus(status.copies | newer, errors, status.state_digest))


def record_result(
    installation: Installation,
    copies: dict[str, Copy],
    errors: dict[str, str],
    state_digest: str | None = None,
) -> None:
    """Record the results at some destinations, and keep those of the others. Raises OSError."""
    make_directory(backup_directory(installation))
    with locked_file(backup_directory(installation) / "status.lock"):
        status, config = read_status(installation), installation.config()
        in_use = {*configured_kinds(config), *([REPOSITORY] if config.backup.repository else [])}
        kept = {kind: text for kind, text in status.errors.items() if kind in in_use - set(copies)}
        state = status.state_digest if state_digest is None else state_digest
        write_status(installation, BackupStatus(status.copies | copies, kept | errors, state))


def record_failure(installation: Installation, message: str) -> None:
    """Record that an archive has reached none of its destinations, or raise OSError."""
    record_result(
        installation, {}, dict.fromkeys(configured_kinds(installation.config()), message), ""
    )


def repository_copy(status: BackupStatus, config: Config) -> Copy | None:
    """Return the last complete backup in the repository that is configured now, if there is one."""
    copy = status.copies.get(REPOSITORY)
    return copy if copy is not None and copy.directory == config.backup.repository else None
