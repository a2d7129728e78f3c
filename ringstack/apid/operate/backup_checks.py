"""The findings about backups and restores, for `ringstack doctor` and the operator API."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from core.backup_status import (
    LOCAL_DIRECTORY,
    STORE,
    UNCHECKED_RESTORE,
    backup_directory,
    read_status,
)
from core.duration import duration
from core.installation import Installation
from ringstack.apid.operate.health_checks import Finding
from ringstack.noded.backup.contents import is_primary, keys_digest
from ringstack.noded.backup.recovery_key import was_shown
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.primary import membership_of

GRACE_HOURS = 24  # A copy is recent until this long after the next one was due.
GUIDE = "docs/operations/backup.md"
CommandLine = Callable[[str], str]


def key_advice(command: CommandLine) -> str:
    """Return the instruction to save the recovery key."""
    return f"run `{command('backup key')}`, and keep the recovery key on another machine"


def backup_findings(installation: Installation, now_us: int) -> list[Finding]:
    """Return the findings of `check_backups` for a client of the operator API. This blocks."""
    return list(check_backups(installation, now_us, lambda words: f"ringstack {words}"))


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
    if has_controllers(installation) and membership_of(installation).keeper != config.node:
        return  # The primary node creates the backups, and has the errors of the last one.
    if not was_shown(installation):
        yield Finding("recovery key", True, f"not saved yet: {key_advice(command)}", note=True)
    for destination, message in status.errors.items():
        text = f"the last backup ({destination}) failed: {message}"
        yield Finding("backup", False, f"{text}; to retry, run `{command('backup create')}`")
    if (stored := status.copies.get(STORE)) is not None:
        age_s, interval_hours = (
            max(0, now_us - stored.created_us) / 1e6,
            config.backup.interval_hours,
        )
        text = f"the newest archive in the object store is {duration(age_s)} old"
        if interval_hours and age_s > (interval_hours + GRACE_HOURS) * 3600:
            advice = f"the next one is overdue; see `{command('logs noded')}`"
            yield Finding("backup", True, f"{text}: {advice}", note=True)
        else:
            yield Finding("backup", True, text)
    external = status.newest_external
    remedy = (
        "set `backup.directory` or `backup.s3_endpoint`, or run "
        f"`{command('backup create --output FILE')}` (see {GUIDE})"
    )
    if (local := status.copies.get(LOCAL_DIRECTORY)) is not None and local.is_on_data_disk:
        remedy = (
            f"the archives in {local.directory} are on the file system of the data directory, so "
            "mount another one there"
        )
    elif external is None and (config.backup.directory or config.backup.s3_endpoint):
        remedy = f"no backup has reached the destination yet; run `{command('backup create')}`"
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
