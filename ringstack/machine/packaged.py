"""Behaviour of commands for the cloud of the Debian package, which systemd runs.

Under `sudo`, a command switches to the service's user before it opens a file. It therefore leaves
no files that the service cannot access, and links in the data directory cannot mislead root.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import sys
from collections.abc import Iterator
from pathlib import Path

from core.errors import Refused

PREFIX = Path("/usr/lib/ringstack")
DATA = Path("/var/lib/ringstack")
UNIT = Path("/lib/systemd/system/ringstack.service")
USER = "ringstack"
HOME = "/var/cache/ringstack-service"
NOTIFY_SOCKET = "NOTIFY_SOCKET"  # The variable that systemd sets for the service; see sd_notify(3).
SYSTEMCTL_VERBS = {"up": "start", "down": "stop"}
# `volume attach` and `volume detach` manage block devices. `image build` and
# `baremetal ramdisk` install packages. The commands of `baremetal lab` run QEMU.
ROOT_COMMANDS = frozenset({"attach", "detach", "build", "ramdisk", "lab"})


def is_running_from_package() -> bool:
    """Return True if this program is the command of the Debian package."""
    return Path(sys.prefix) == PREFIX and UNIT.exists()


def is_packaged(data: Path) -> bool:
    """Return True if `data` is the data directory of the installed Debian package."""
    return UNIT.exists() and os.path.realpath(data) == os.path.realpath(DATA)


def is_under_systemd() -> bool:
    """Return True if systemd started this process as a service."""
    return NOTIFY_SOCKET in os.environ


def is_service_user() -> bool:
    """Return True if this process runs as the user of the package's service."""
    return UNIT.exists() and os.geteuid() == pwd.getpwnam(USER).pw_uid


def command_line(subcommand: str) -> str:
    """Return the command line with which an operator runs a subcommand."""
    if verb := SYSTEMCTL_VERBS.get(subcommand):
        return f"sudo systemctl {verb} ringstack"
    return f"sudo ringstack {subcommand}"


def prepare_command(name: str) -> None:
    """Switch from root to the service's user.

    The commands in `ROOT_COMMANDS` change only their effective user; see `as_root`.

    Raises:
        Refused: The command would start or stop the cloud without systemd.
    """
    if name in {*SYSTEMCTL_VERBS, "demo"} and not is_under_systemd():
        raise Refused(
            "Packaged",
            f"systemd manages the cloud in {DATA}: run "
            f"`{command_line('down' if name == 'down' else 'up')}`, or select another cloud with "
            "--data",
        )
    if os.geteuid():
        return
    account = pwd.getpwnam(USER)
    os.initgroups(USER, account.pw_gid)
    os.setgid(account.pw_gid)
    if name in ROOT_COMMANDS:
        os.seteuid(account.pw_uid)
        return
    os.setuid(account.pw_uid)
    os.environ["HOME"] = HOME


@contextlib.contextmanager
def as_root() -> Iterator[None]:
    """Regain root in one of the `ROOT_COMMANDS`. In any other process, do nothing.

    The enclosed code must not use a path that the service's user can change.
    """
    user = os.geteuid()
    if os.getuid() or not user:
        yield
        return
    os.seteuid(0)
    try:
        yield
    finally:
        os.seteuid(user)
