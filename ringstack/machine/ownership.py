"""File ownership of a cloud that root runs on behalf of another user.

Files belong to the cloud's owner, so that the owner can continue without root after `sudo ringstack
…`.

Files that are replaced while daemons may read them are created with the right owner
(`core.real.write_durably`). All other files are chowned when root has finished.
"""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path

from core.errors import Refused, RingstackError
from core.installation import Installation
from ringstack.machine.packaged import is_packaged
from ringstack.machine.privileges import RootRequired


def restore_owner(installation: Installation) -> None:
    """Change root-owned files in the data and device directories to each directory's owner.

    Do nothing unless this process runs as root and another user owns the data directory.
    """
    if os.geteuid() or not installation.exists or not installation.data.stat().st_uid:
        return
    # Imported here because it is slow to load.
    from ringstack.noded.device_cluster_record import device_paths

    directories = {installation.data}
    with contextlib.suppress(RingstackError):
        # The ring may place devices outside the data directory.
        directories |= set(device_paths(installation))
    for directory in directories:
        with contextlib.suppress(FileNotFoundError):
            owner = directory.stat()
            if owner.st_uid:
                _chown_tree(directory, owner.st_uid, owner.st_gid)


def restore_owner_after(data: Path) -> None:
    """Change the owner of the files that a root command created to the cloud's owner.

    Do nothing if a supervisor is running as root. That supervisor restores the ownership when it
    exits.
    """
    installation = Installation(data)
    if installation.supervisor_pid() is None or installation.pid_file.stat().st_uid:
        restore_owner(installation)


def _chown_tree(directory: Path, user: int, group: int) -> None:
    for _, directories, files, parent in os.fwalk(directory):
        for name in (*directories, *files):
            # The file was deleted, or is a volume's device.
            with contextlib.suppress(OSError):
                file_stat = os.stat(name, dir_fd=parent, follow_symlinks=False)
                # Skip files with other hard links, which may be outside this user's directory.
                if not file_stat.st_uid and (
                    stat.S_ISDIR(file_stat.st_mode) or file_stat.st_nlink == 1
                ):
                    os.chown(name, user, group, dir_fd=parent, follow_symlinks=False)


def _check_accessible(data: Path) -> None:
    """Raise Refused if another user's directory keeps this user from using or creating `data`."""
    nearest = next(path for path in (data, *data.parents) if os.access(path, os.F_OK))
    owner, user = nearest.stat().st_uid, os.geteuid()
    if user not in {0, owner} and not os.access(nearest, os.W_OK | os.X_OK):
        raise Refused(
            "OfAnother",
            f"{nearest} belongs to user ID {owner}, but this command runs as user ID {user}: run "
            "it as the owner (`sudo`, or a container's `--user`), or use a directory of your own",
        )


def check_ownership(installation: Installation) -> None:
    """Raise an error if the cloud's files and daemons belong to root and not this user.

    This applies while root runs the cloud, and after such a run was interrupted.

    Raises:
        RootRequired: The command must re-run as root, which happens without confirmation.
        Refused: Another user owns part of the path, so re-running as root would be unsafe.
    """
    if not is_packaged(installation.data):  # For the package, the CLI advises `sudo ringstack`.
        _check_accessible(installation.data)
    with contextlib.suppress(FileNotFoundError):
        if os.geteuid() in {0, installation.pid_file.stat().st_uid}:
            return
        pid_path = installation.pid_file
        components = (pid_path, *pid_path.parents, *pid_path.resolve().parents)
        if foreign_path := next(
            (
                component
                for component in components
                if component.lstat().st_uid not in {0, os.geteuid()}
            ),
            None,
        ):
            raise Refused(
                "OfAnother",
                (
                    f"{foreign_path} belongs to another user: if you trust that user, run "
                    "this command with `sudo`"
                ),
            )
        is_running = installation.supervisor_pid() is not None
        text = (
            "runs the cloud in"
            if is_running
            else "still owns files after an unclean shutdown of the cloud in"
        )
        raise RootRequired(f"root {text}", installation.data)
