"""Cooperation of `ringstack up` with systemd and container engines."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from collections.abc import Iterator

from core.installation import Installation
from core.rpc.node_key import node_key
from ringstack.machine.packaged import NOTIFY_SOCKET


def notify_ready() -> None:
    """Report readiness to systemd if it started this process; see sd_notify(3)."""
    address = os.environ.get(NOTIFY_SOCKET)
    if not address:
        return
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender,
        contextlib.suppress(OSError),  # The variable may be inherited from another service.
    ):
        sender.sendto(b"READY=1", "\0" + address[1:] if address[0] == "@" else address)


@contextlib.contextmanager
def service_startup(installation: Installation, *, detach: bool) -> Iterator[None]:
    """Wrap the start of a cloud, and stop it cleanly if a start in the foreground is interrupted.

    A service manager kills all remaining processes as soon as this process exits.
    """
    if installation.separate_agents():
        node_key(installation)  # The agents only get a copy, so backups need the key here.
    try:
        yield
    except (SystemExit, KeyboardInterrupt):
        if not detach and (pid := installation.supervisor_pid()):
            with contextlib.suppress(ProcessLookupError, ChildProcessError):
                os.kill(pid, signal.SIGTERM)
                os.waitpid(pid, 0)
        raise
