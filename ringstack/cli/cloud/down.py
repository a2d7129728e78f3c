"""`ringstack down`: stop the cloud cleanly."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from pathlib import Path

import click

from core.errors import NotFound, Unavailable
from core.installation import Installation
from core.runtime.netns import host_namespace, list_namespaces
from core.runtime.parent_death import start_time_of
from ringstack.apid.operate.processes import helper_processes
from ringstack.apid.services import runs_guests
from ringstack.cli.options import data_option

STOP_TIMEOUT_S = 150.0
PROGRESS_NOTICE_S = 3.0


@click.command()
@data_option
def down(data: Path) -> None:
    """Stop the cloud. Servers are shut down gracefully and restart with the cloud."""
    installation = Installation(data)
    pid = installation.supervisor_pid()
    if pid is not None:
        stop(installation, pid)
    had_leftovers = has_leftovers(installation)
    if had_leftovers:
        clean_up_leftovers(installation)
    click.echo("not running" if pid is None and not had_leftovers else "stopped")


def has_leftovers(installation: Installation) -> bool:
    """Return True if guests or networks remain although no supervisor is running.

    This happens when the supervisor is killed.
    """
    if not installation.exists or installation.supervisor_pid() is not None:
        return False
    return bool(helper_processes(installation) or list_namespaces(host_namespace(installation)))


def clean_up_leftovers(installation: Installation) -> None:
    """Run the supervisor's final cleanup of guests and networks.

    Raises:
        Conflict: A daemon from an earlier start has not exited.
        Unavailable: Some guests or networks could not be stopped.
    """
    from ringstack.cli.cloud.up import wait_for_leftovers
    from ringstack.supervisor.main import clean_up_after

    click.echo("stopping the remaining servers and networks; servers have one minute to shut down")
    wait_for_leftovers(installation)
    asyncio.run(clean_up_after(installation))
    if has_leftovers(installation):
        text = (
            "some servers or networks could not be stopped; see `ringstack logs compute` and "
            "`ringstack logs network`"
        )
        raise Unavailable("StillRunning", text)


def stop(installation: Installation, pid: int) -> None:
    """Signal the supervisor to stop and wait for it, or raise Unavailable on timeout."""
    start_time = start_time_of(pid)
    with contextlib.suppress(ProcessLookupError):  # The process was already exiting.
        os.kill(pid, signal.SIGCONT)  # A stopped process cannot handle SIGTERM.
        os.kill(pid, signal.SIGTERM)
    started = time.monotonic()
    notice_done = False
    # Wait for the process to exit, so that the disk can be unmounted. Its command line
    # disappears before its files are closed.
    while start_time and start_time_of(pid) == start_time:
        elapsed_s = time.monotonic() - started
        if elapsed_s > PROGRESS_NOTICE_S and not notice_done:
            with contextlib.suppress(NotFound):  # A test cloud deletes its directory.
                if runs_guests(installation.config().without):
                    click.echo("still stopping; servers have a minute to shut down")
            notice_done = True
        if elapsed_s > STOP_TIMEOUT_S:
            raise Unavailable(
                "StillRunning", f"process {pid} has not stopped; see `ringstack logs`"
            )
        time.sleep(0.05)
