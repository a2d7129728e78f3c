"""A process that runs one pytest command, and then removes the clouds that the command left.

Usage: `python -m tests.suites.worker DIRECTORY COMMAND...`. The worker interrupts the command when
its own standard input closes, which also happens if the runner is killed. It adopts detached
daemons as a child subreaper, so it finds them without touching the processes of another run.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil

from core.installation import Installation
from core.runtime.netns import host_namespace, list_namespaces
from sim.chaos.network import PREFIX, remove_namespace

PR_SET_CHILD_SUBREAPER = 36
FILE_TIMEOUT_S = 3 * 3600
TEARDOWN_TIMEOUT_S = 60
EXIT_TIMEOUT_S = 10
POLL_S = 0.05


def wait_for(command: subprocess.Popen[bytes], timeout_s: float, *descriptors: int) -> None:
    """Reap adopted processes until the command exits, a descriptor is readable or time is up."""
    deadline_s = time.monotonic() + timeout_s
    while command.poll() is None and time.monotonic() < deadline_s:
        if exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if exited.si_pid != command.pid:
                os.waitpid(exited.si_pid, 0)
        elif select.select(descriptors, [], [], POLL_S)[0]:
            return


def end_descendants() -> None:
    """Let the tests' cleanup processes finish, then terminate and finally kill the others."""
    for number in (signal.SIGCONT, signal.SIGTERM, signal.SIGKILL, signal.SIGKILL):
        processes = psutil.Process().children(recursive=True)
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(number)
        psutil.wait_procs(processes, timeout=2 if number == signal.SIGCONT else EXIT_TIMEOUT_S)


def remove_mounts_and_namespaces(directory: Path, pytest_pid: int) -> None:
    """Remove the kernel objects of the clouds below `directory`, and of pytest's labs."""
    for mount in reversed(psutil.disk_partitions(all=True)):
        if Path(mount.mountpoint).is_relative_to(directory):
            subprocess.run(["umount", "--lazy", mount.mountpoint], check=False)
    paths = (path for pattern in ("*", "*/*", "*/*/*") for path in directory.glob(pattern))
    prefixes = [host_namespace(Installation(path)) for path in paths]
    for prefix in (f"{PREFIX}-{pytest_pid}", *prefixes):
        for name in list_namespaces(prefix):
            remove_namespace(name)


def main(directory: Path, arguments: list[str]) -> int:
    """Run the command, clean up, and return the command's exit code."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "Cannot become a child subreaper")
    with subprocess.Popen(arguments, stdin=subprocess.DEVNULL) as command:
        wait_for(command, FILE_TIMEOUT_S, sys.stdin.fileno())
        command.send_signal(signal.SIGINT)  # Both signals do nothing after the command's exit.
        wait_for(command, TEARDOWN_TIMEOUT_S)
        command.kill()
    end_descendants()
    remove_mounts_and_namespaces(directory, command.pid)
    times = os.times()
    print(f"CPU time, including daemons: {times.children_user + times.children_system:.0f} s")
    return command.returncode


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2:]))
