"""The record, outside a data directory, that the directory holds a cloud.

Without it, `ringstack up` would take the mount point of a missing file system for the place of a
new cloud. The record only guards that decision, and a cloud runs without it.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import pwd
import re
from pathlib import Path

import click

from core.errors import Conflict, describe
from core.installation import Installation
from core.real import is_empty, make_directory, write_durably
from ringstack.machine import packaged

RECORDS_MAX = 1000
MOUNTS = Path("/proc/self/mountinfo")


def _nearest_existing(path: Path) -> Path:
    return next(each for each in (path, *path.parents) if os.path.exists(each))  # noqa: PTH110


def _record_path(data: Path) -> Path | None:
    """Return the record's file, or None if this user has no directory for it."""
    homes = [os.environ.get("HOME", "")]
    with contextlib.suppress(KeyError):  # The user has no entry in the user database.
        homes.append(pwd.getpwuid(os.geteuid()).pw_dir)
    states = [
        os.environ.get("XDG_STATE_HOME", ""),
        *(f"{home}/.local/state" for home in homes if home),
    ]
    for state in filter(Path.is_absolute, map(Path, states)):
        # Under `sudo`, the variables can name another user's directories.
        if _nearest_existing(state).stat().st_uid == os.geteuid():
            name = hashlib.sha256(os.fsencode(data)).hexdigest()[:32]
            return state / "ringstack" / "data-directories" / name
    return None


def mount_points() -> set[Path]:
    """Return the mount points of this process, including those of bind mounts."""
    escaped = (line.split()[4] for line in MOUNTS.read_bytes().splitlines())
    paths = (re.sub(rb"\\([0-7]{3})", lambda m: bytes([int(m[1], 8)]), path) for path in escaped)
    return {Path(os.fsdecode(path)) for path in paths}


def _mount_point(data: Path) -> Path:
    mounts, resolved = mount_points(), data.resolve()
    return next((path for path in (resolved, *resolved.parents) if path in mounts), Path("/"))


def remember(installation: Installation) -> None:
    """Record the mount point of a cloud's data directory, or print a warning if that fails."""
    # The service of the Debian package depends on its mounts.
    if packaged.is_packaged(installation.data) or not (path := _record_path(installation.data)):
        return
    try:
        make_directory(path.parent)
        write_durably(path, os.fsencode(_mount_point(installation.data)))
        with os.scandir(path.parent) as entries:
            records = list(entries)
        if len(records) > RECORDS_MAX:
            Path(min(records, key=lambda entry: entry.stat().st_mtime)).unlink(missing_ok=True)
    except OSError as error:
        text = "so a later start cannot detect that its file system is not mounted"
        click.echo(
            f"warning: cannot record the data directory ({describe(error)}), {text}", err=True
        )


def check_not_unmounted(installation: Installation) -> bool:
    """Raise Conflict if a cloud has run in this directory, and its file system seems absent.

    Returns:
        True if an earlier cloud is gone from a mounted file system, which counts as a deletion.
    """
    data, path = installation.data, _record_path(installation.data)
    if installation.exists or path is None or not os.access(path, os.R_OK):
        return False
    mount_point = Path(os.fsdecode(path.read_bytes()))
    if mount_point != Path("/") and mount_point not in mount_points():
        reason = f"{mount_point} is not mounted"
    elif data.is_dir() and is_empty(data, ()):
        reason = "the directory is empty, like a mount point without its file system"
    else:
        return True
    raise Conflict(
        "NotMounted",
        f"a cloud has run in {data}, but {reason}: mount the file system, or run `ringstack "
        "backup restore`. To create a new, empty cloud there, pass --new",
    )
