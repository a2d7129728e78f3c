"""The messages of `ringstack up` and `ringstack doctor` about backups and restores."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator

from core.backup_status import UNCHECKED_RESTORE, backup_directory
from core.errors import RingstackError, describe
from core.installation import RESTORING, Installation
from ringstack.apid.operate.backup_checks import CommandLine, key_advice, recovery_advice
from ringstack.apid.operate.health_checks import Finding
from ringstack.noded.backup.contents import is_primary
from ringstack.noded.backup.recovery_key import was_shown

DIRECTORY_TIMEOUT_S = 5.0


def check_backup_directory(installation: Installation) -> Iterator[Finding]:
    """Check that `backup.directory` is present now, on a node that would write to it."""
    if not installation.config().backup.directory or not is_primary(installation):
        return
    from ringstack.noded.backup.destinations import DirectoryDestination  # Imports the S3 client.

    problems = [f"backup.directory does not respond within {DIRECTORY_TIMEOUT_S:.0f} s"]

    def open_directory() -> None:
        try:
            DirectoryDestination(installation)
            problems.clear()
        except (RingstackError, OSError) as error:
            problems[:] = [describe(error)]

    # A network file system can block forever, and the command must still exit.
    thread = threading.Thread(target=open_directory, daemon=True)
    thread.start()
    thread.join(DIRECTORY_TIMEOUT_S)
    for problem in problems[:1]:
        yield Finding("backup", False, f"the next backup on this node would fail: {problem}")


def startup_notices(installation: Installation, command: CommandLine) -> Iterator[str]:
    """Yield the lines that `up` prints about the recovery key, and about a preceding restore.

    The lines never contain the key, because the output of a start often goes to a log.
    """
    (installation.data / RESTORING).unlink(missing_ok=True)  # Left by a restore that completed.
    if not is_primary(installation):
        return
    if installation.config().backup.recovery:
        yield f"  restored     {recovery_advice(installation.config(), command)}"
    if not was_shown(installation):
        yield f"  backup       {key_advice(command)}"
    if (backup_directory(installation) / UNCHECKED_RESTORE).exists():
        yield "  restored     comparing the database with the stored data"
        yield from (f"               {line}" for line in _data_differences(installation))
        yield f"               run `{command('check cloud')}` when all nodes are up"


def _data_differences(installation: Installation) -> list[str]:
    """Return the differences between rows and data. Hosts and guests are still starting."""
    from ringstack.apid.check.rules import VOLUMES
    from ringstack.cli.cloud.check import check_twice

    try:
        result, differences, _ = asyncio.run(check_twice(installation, quiet=True))
    except RingstackError as error:
        return [f"the comparison failed: {error.message}"]
    if not result.looked:
        return list(result.notes)
    lines = [f"{entry.code}: {entry.text}" for entry in differences if entry.code in VOLUMES]
    return lines or ["volumes, snapshots and images agree"]
