"""The schedule of the primary node's backups.

A backup is due after the configured interval, and as soon as a key, a setting or the set of local
devices changes. An older archive would lack a new key, and the data that it encrypts.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import sys
from collections.abc import Sequence

from core.backup_status import (
    REPOSITORY,
    STORE,
    BackupStatus,
    read_status,
    record_failure,
    record_result,
    repository_copy,
)
from core.duration import duration
from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from ringstack.noded.backup.contents import state_digest
from ringstack.noded.backup.recovery_key import was_shown

log = logging.getLogger("ringstack.backup")

POLL_S = 5.0
SETTLE_S = 60.0  # After a start, the other nodes and their records of backups need time to arrive.
RETRY_S = 900.0
JOB = (sys.executable, "-m", "ringstack.noded.backup.job")
REPOSITORY_JOB = (sys.executable, "-m", "ringstack.noded.backup.repository_job")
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
            if installation.config().backup.recovery:
                continue
            state = state_digest(installation)
            if state == attempted_state and loop.time() < retry_at_s:
                continue
            if is_due(read_status(installation), state, env.wall_us(), interval_hours):
                attempted_state, retry_at_s = state, loop.time() + RETRY_S
                await run_job(installation)
        except (RingstackError, OSError) as error:
            log.error("the scheduled backup failed: %r", error)


def is_repository_due(installation: Installation, now_us: int) -> bool:
    """Return True if the cloud needs a backup of all data. Another controller's backup counts."""
    config = installation.config()
    if config.backup.recovery or not installation.credential_keys.exists():
        return False  # The restore is not confirmed, or the APIs have yet to create the database.
    last = repository_copy(read_status(installation), config)
    return last is None or abs(now_us - last.created_us) >= config.backup.interval_hours * HOUR_US


async def back_up_data_forever(env: Env, installation: Installation) -> None:
    """Back up all data when that is due. An interrupted backup is still due, and continues."""
    await asyncio.sleep(SETTLE_S)
    while True:
        try:
            if is_repository_due(installation, env.wall_us()):
                # A first backup can take days. Each of its requests has a timeout instead.
                await run_job(installation, REPOSITORY_JOB, math.inf, REPOSITORY)
                await asyncio.sleep(RETRY_S)
        except (RingstackError, OSError) as error:
            log.error("the scheduled backup of the data failed: %r", error)
        await asyncio.sleep(SETTLE_S)


async def run_job(
    installation: Installation,
    command: Sequence[str] = JOB,
    timeout_s: float = JOB_TIMEOUT_S,
    kind: str = STORE,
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
        async with asyncio.timeout(None if math.isinf(timeout_s) else timeout_s):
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
    failed = read_status(installation).errors.keys()
    message = f"its process ended with status {process.returncode}"
    if process.returncode and kind == REPOSITORY and kind not in failed:
        record_result(installation, {}, {kind: message})
    elif process.returncode and kind == STORE and not failed - {REPOSITORY}:
        record_failure(installation, message)
