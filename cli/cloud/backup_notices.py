"""The messages of `ringstack up` and `ringstack doctor` about backups and restores."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator

from apid.operate.health_checks import Finding
from core.backup_status import STORE, UNCHECKED_RESTORE, backup_directory, read_status
from core.duration import duration
from core.errors import RingstackError
from core.installation import RESTORING, Installation
from noded.backup.contents import is_primary, keys_digest
from noded.backup.recovery_key import was_shown

GRACE_HOURS = 24  # A copy is recent until this long after the next one was due.
GUIDE = "docs/operations/backup.md"
CommandLine = Callable[[str], str]


def _key_advice(command: CommandLine) -> str:
    return f"run `{command('backup key')}`, and keep the recovery key on another machine"


def startup_notices(installation: Installation, command: CommandLine) -> Iterator[str]:
    """Yield the lines that `up` prints about the recovery key, and about a preceding restore.

    The lines never contain the key, because the output of a start often goes to a log.
    """
    (installation.data / RESTORING).unlink(missing_ok=True)  # Left by a restore that completed.
    if not is_primary(installation):
        return
    if not was_shown(installation):
        yield f"  backup       {_key_advice(command)}"
    if (backup_directory(installation) / UNCHECKED_RESTORE).exists():
        yield "  restored     comparing the database with the stored data"
        yield from (f"               {line}" for line in _data_differences(installation))
        yield f"               run `{command('check cloud')}` when all nodes are up"


def _data_differences(installation: Installation) -> list[str]:
    """Return the differences between rows and data. Hosts and guests are still starting."""
    from apid.check.rules import VOLUMES
    from cli.cloud.check import check_twice

    try:
        result, differences, _ = asyncio.run(check_twice(installation, quiet=True))
    except RingstackError as error:
        return [f"the comparison failed: {error.message}"]
    if not result.looked:
        return list(result.notes)
    lines = [f"{entry.code}: {entry.text}" for entry in differences if entry.code in VOLUMES]
    return lines or ["volumes, snapshots and images agree"]


def check_backups(
    installation: Installation, now_us: int, command: CommandLine
) -> Iterator[Finding]:
    """Check the recovery key, the last backup and the newest external copy of the primary node."""
    config, status = installation.config(), read_status(installation)
    if not is_primary(installation):
        return
    if (backup_directory(installation) / UNCHECKED_RESTORE).exists():
        text = f"the cloud was restored from a backup: run `{command('check cloud')}`"
        yield Finding("restore", True, text, note=True)
    if not was_shown(installation):
        yield Finding("recovery key", True, f"not saved yet: {_key_advice(command)}", note=True)
    for destination, message in status.errors.items():
        text = f"the last backup ({destination}) failed: {message}"
        yield Finding("backup", False, f"{text}; to retry, run `{command('backup create')}`")
    if (stored := status.copies.get(STORE)) is not None:
        age = duration(max(0, now_us - stored.created_us) / 1e6)
        yield Finding("backup", True, f"the newest archive in the object store is {age} old")
    external = status.newest_external
    remedy = f"set backup.directory or backup.s3_endpoint, or use `--output` (see {GUIDE})"
    if external is None:
        yield Finding("backup", True, f"no copy exists outside the cloud: {remedy}", note=True)
        return
    age_s = max(0, now_us - external.created_us) / 1e6
    text = f"the newest copy outside the cloud is {duration(age_s)} old"
    if age_s > ((config.backup.interval_hours or 24) + GRACE_HOURS) * 3600:
        yield Finding("backup", True, f"{text}, which is not recent: {remedy}", note=True)
    elif external.keys_digest != keys_digest(installation):
        yield Finding("backup", True, f"{text}, and lacks a newer key: create another", note=True)
    else:
        yield Finding("backup", True, text)
