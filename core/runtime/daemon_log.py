"""The log file of a supervised process, which the process rotates itself.

Standard output and standard error are the log file, so the output of libraries and of a crash also
reaches it.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
from pathlib import Path

from core.errors import RingstackError
from core.installation import Installation
from core.observability import audit, log, log_files
from core.observability.audit import AUDIT
from core.real import RealEnv
from core.settings.log import LogSettings

LOG_FILE = "RINGSTACK_DAEMON_LOG"  # The supervisor passes the path `DATA/logs/NAME.log`.
CHECK_S = 2.0
CHECKS_PER_PRUNE = 1800


def supervised_log() -> Path | None:
    """Return the path of this process's log, or None if no supervisor has started the process."""
    path = os.environ.pop(LOG_FILE, "")
    return Path(path) if path else None


def apply_settings(path: Path) -> LogSettings:
    """Set the log level and open the audit log for the data directory that contains `path`.

    This raises the errors of `Installation.config`.
    """
    installation = Installation(path.parent.parent)
    settings = installation.config().log
    log.set_level(settings.level)
    AUDIT.open(installation.audit, settings)
    return settings


async def rotate_forever(path: Path, settings: LogSettings) -> None:
    """Rotate this process's log whenever it is full, and delete expired files every hour.

    Also sync this process's audit events, in a thread, so that no request waits for the disk.
    """
    env = RealEnv()
    # Output that goes to a terminal or to the journal stays there.
    owns_output = log_files.is_at_path(1, path)
    for count in itertools.count():
        with contextlib.suppress(OSError):  # If the disk is full, retry at the next check.
            if owns_output:
                log_files.rotate_output(path, settings, env.wall_us())
            if count % CHECKS_PER_PRUNE == 0:
                # The cloud's audit retention can change while this daemon runs.
                with contextlib.suppress(RingstackError):  # The supervisor reports that error.
                    settings = apply_settings(path) if count else settings
                log_files.prune_daemon_log(path, settings, env.wall_us())
                AUDIT.delete_expired(env.wall_us())
        if unsynced := AUDIT.take_unsynced():
            await asyncio.to_thread(audit.sync, unsynced)
        await asyncio.sleep(CHECK_S)
