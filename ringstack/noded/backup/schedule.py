"""The schedule of the primary node's backups.

A backup is due after the configured interval, and as soon as a key, a setting or the set of local
devices changes. An older archive would lack a new key, and the data that it encrypts.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
from collections.abc import Sequence

from core.backup_status import STORE, BackupStatus, read_status, record_failure
from core.duration import duration
from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from ringstack.noded.backup.contents import state_digest
from ringstack.noded.backup.recovery_key import was_shown

log = logging.getLogger("ringstack.backup")

POLL_S = 5.0
RETRY_S = 900.0
JOB = (sys.executable, "-m", "ringstack.noded.backup.job")
JOB_TIMEOUT_S = 3600.0
# An archive cannot replace a lost data directory until the operator has the recovery key. Until
# then, the first backup waits this long after a start, which spares short-lived clouds the work.
UNSAVED_KEY_DELAY_S = 3600.0
HOUR_US = 3600 * 1_000_000


def is_due(status: BackupStatus, state: str, now_us: int, interval_hours: int) -> bool:
    """Return True if a node whose `state_digest` is `state` needs a backup. Pure."""
    last = status.copies.get(STORE)
    if last is None or status.state_digest != state:
        return True
    return abs(now_us - last.created_us) >= interval_hours * HOUR_US


async def back_up_forever(env: Env, installation: Installation, interval_hours: int) -> None:
    """Run each backup when it is due, until cancelled. A failed backup is retried."""
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    attempted_state, retry_at_s = "", started_s
    while True:
        await asyncio.sleep(POLL_S)
        try:
            if not was_shown(installation) and loop.time() - started_s < UNSAVED_KEY_DELAY_S:
                continue
            state = state_digest(installation)
            if state == attempted_state and loop.time() < retry_at_s:
                continue
            if is_due(read_status(installation), state, env.wall_us(), interval_hours):
                attempted_state, retry_at_s = state, loop.time() + RETRY_S
                await run_job(installation)
        except (RingstackError, OSError) as error:
            log.error("the scheduled backup failed: %r", error)


async def run_job(
    installation: Installation, command: Sequence[str] = JOB, timeout_s: float = JOB_TIMEOUT_S
) -> None:
    """Run one backup in a child process, and record a failure that the child could not record.

    Raises:
        OSError: The process cannot be started, or the status cannot be written.
    """
    process = await asyncio.create_subprocess_exec(
        *(*command, "--data", str(installation.data)),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        async with asyncio.timeout(timeout_s):
            output, _ = await process.communicate()
    except TimeoutError:
        message = f"it timed out after {duration(timeout_s)}"
        log.error("backup: %s", message)
        record_failure(installation, message)
        with contextlib.suppress(ProcessLookupError, TimeoutError):
            process.kill()
            await asyncio.wait_for(process.communicate(), POLL_S)
        return
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
    level = logging.ERROR if process.returncode else logging.INFO
    for line in output.decode(errors="replace").splitlines() or [f"status {process.returncode}"]:
        log.log(level, "backup: %s", line)
    if process.returncode and not read_status(installation).errors:
        record_failure(installation, f"its process ended with status {process.returncode}")
