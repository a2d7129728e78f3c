"""The findings about backups and restores, for `ringstack doctor` and the operator API."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence

from core.backup_status import (
    LOCAL_DIRECTORY,
    PROGRESS_FILE,
    REPOSITORY,
    STORE,
    UNCHECKED_RESTORE,
    backup_directory,
    read_status,
    repository_copy,
)
from core.duration import duration
from core.installation import Config, Installation
from core.settings.backup import LOADING
from ringstack.apid.operate.health_checks import Finding
from ringstack.noded.backup.contents import is_primary, keys_digest
from ringstack.noded.backup.recovery_key import was_shown
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.primary import membership_of

GRACE_HOURS = 24  # A copy is recent until this long after the next one was due.
GUIDE = "docs/operations/backup.md"
RUNBOOK = "docs/operations/disaster-recovery.md"
PROGRESS_VALID_S = 600
CommandLine = Callable[[str], str]


def key_advice(command: CommandLine) -> str:
    """Return the instruction to save the recovery key."""
    return f"run `{command('backup key')}`, and keep the recovery key on another machine"


def recovery_advice(config: Config, command: CommandLine) -> str:
    """Return the state and the next step of a cloud that is being restored on new machines."""
    if config.backup.recovery == LOADING:
        return f"the restore has not loaded all data: run `{command('backup restore-cloud')}`"
    return (
        "backups, webhooks, alarm actions and power control are disabled: if this restored cloud "
        f"replaces the original, run `{command('backup confirm')}`"
    )


def coverage(excluded: Sequence[str]) -> str:
    """Return a description of the contents of a backup in the repository."""
    text = "the database, the keys, and all objects, volumes, images, queues and metrics"
    return f"{text}, except {', '.join(excluded)}" if excluded else text


def _check_repository(
    installation: Installation, now_us: int, command: CommandLine
) -> Iterator[Finding]:
    config, name = installation.config(), "data backup"
    with contextlib.suppress(FileNotFoundError):
        path = installation.run / PROGRESS_FILE
        if now_us / 1e6 - path.stat().st_mtime < PROGRESS_VALID_S:
            yield Finding(name, True, f"a backup is running: {path.read_text()}")
    if (copy := repository_copy(read_status(installation), config)) is None:
        text = "no backup holds the objects and volumes: set `backup.repository`"
        text += f"{'' if config.cluster_listen else ', and restart'} (see {RUNBOOK})"
        if config.backup.repository:
            text = f"this cloud has not backed up its data yet: run `{command('backup create')}`"
        yield Finding(name, True, text, note=True)
        return
    age_s = max(0, now_us - copy.created_us) / 1e6
    text = f"the last complete backup is {duration(age_s)} old"
    if age_s > ((config.backup.interval_hours or 24) + GRACE_HOURS) * 3600:
        yield Finding(name, False, f"{text}: run `{command('backup create')}`")
    else:
        yield Finding(name, True, f"{text}, and holds {coverage(copy.excluded)}")
    if copy.is_on_data_disk:
        text = "the repository is on the file system of the data directory: move it off site"
        yield Finding(name, True, text, note=True)
    if copy.unreadable_count:
        text = f"the backup could not read the data of {copy.unreadable_count} records"
        yield Finding(name, False, f"{text}: run `{command('fsck')}`")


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
    if config.backup.recovery:
        yield Finding("restore", True, recovery_advice(config, command), note=True)
        return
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
    yield from _check_repository(installation, now_us, command)
    yield from _check_external_copy(installation, now_us, command)


def _check_external_copy(
    installation: Installation, now_us: int, command: CommandLine
) -> Iterator[Finding]:
    config, status = installation.config(), read_status(installation)
    external = status.newest_external
    if config.backup.repository and external in {None, status.copies.get(REPOSITORY)}:
        return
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
