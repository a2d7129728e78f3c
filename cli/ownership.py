"""Whose the files of a cloud are: its owner's, also when root has run it or a command of it.

So the owner can go on without root after `sudo ringstack …`. What is replaced while daemons may read it is the owner's from the
beginning (`core.real.write_durably`); the rest is handed over when root has done.
"""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path

from cli.main import RootRequired
from core.errors import Refused, RingstackError
from core.installation import Installation


def hand_over(installation: Installation) -> None:
    """Give what root has made in somebody's cloud to that somebody; by anybody but root nothing is done."""
    if os.geteuid() or not installation.exists or not installation.data.stat().st_uid:
        return
    from noded.device_cluster_record import device_paths  # which takes a while to load

    places = {installation.data}
    with contextlib.suppress(RingstackError):
        places |= set(device_paths(installation))  # the ring may name any place, as a device's
    for place in places:
        with contextlib.suppress(FileNotFoundError):
            owner = place.stat()
            if owner.st_uid:
                _give(place, owner.st_uid, owner.st_gid)


def hand_over_after(data: Path) -> None:
    """What a command of root's has made; while root runs the cloud, that is left to the supervisor's end."""
    installation = Installation(data)
    if installation.supervisor_pid() is None or installation.pid_file.stat().st_uid:
        hand_over(installation)


def _give(place: Path, user: int, group: int) -> None:
    for _, directories, files, parent in os.fwalk(place):
        for name in (*directories, *files):
            with contextlib.suppress(OSError):  # it has gone, or is the device of a volume
                found = os.stat(name, dir_fd=parent, follow_symlinks=False)
                # another name of a file may be elsewhere, and not this user's
                if not found.st_uid and (stat.S_ISDIR(found.st_mode) or found.st_nlink == 1):
                    os.chown(name, user, group, dir_fd=parent, follow_symlinks=False)


def check_ours(installation: Installation) -> None:
    """Raises OfRoot for others than root where root runs this cloud, or ran it when it was cut off: files and daemons are root's.

    Then the command goes on as root unasked; so where another user has a hand in the place, Refused is raised instead.
    """
    with contextlib.suppress(FileNotFoundError):
        if os.geteuid() in {0, installation.pid_file.stat().st_uid}:
            return
        place = installation.pid_file
        ways = (place, *place.parents, *place.resolve().parents)
        if theirs := next(
            (one for one in ways if one.lstat().st_uid not in {0, os.geteuid()}), None
        ):
            raise Refused(
                "OfAnother", f"{theirs} is another user's: if you trust them, call this with `sudo`"
            )
        runs = installation.supervisor_pid() is not None
        text = "runs the cloud in" if runs else "ran, when it was cut off, the cloud in"
        raise RootRequired(f"root {text}", installation.data)
