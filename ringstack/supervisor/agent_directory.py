"""The data directory of agents that root runs for the cloud of an unprivileged user.

`DATA.agents` belongs to root, and holds all files that the agents, libvirt and QEMU write. It has
copies of the settings and keys that the agents read, and links to the sockets that they connect to.
The group of `DATA` can read its logs and process states, and connect to the compute agent.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from core.errors import Refused
from core.installation import AGENTS_SUFFIX, CONFIG, SECRETS, Installation
from core.real import make_directory, write_durably
from core.rpc import mtls

# Files that the agents read only when they start. `CONFIG` is last, because it marks completeness.
STARTUP_FILES = (
    *(f"identity/{name}" for name in (mtls.AUTHORITY, mtls.CERTIFICATE, mtls.KEY)),
    *("keys/signing.key", "block/port", SECRETS, CONFIG),
)
MEMBERSHIP = f"identity/{mtls.MEMBERSHIP_FILE}"  # The agents reload this file while they run.
LINKS = ("apid.sock", "nbd")  # In the `run` directory.
FILE_BYTES_MAX = 1 << 20


class AgentDirectory:
    """The directory `DATA.agents`, and the cloud in `DATA` that it belongs to."""

    def __init__(self, path: Path) -> None:
        """Raise Refused if the name is invalid, or if a user other than root can replace a file."""
        self.agents = Installation(path)
        self._cloud = Installation(Path(str(self.agents.data).removesuffix(AGENTS_SUFFIX)))
        if self._cloud.data == self.agents.data or not self._cloud.data.is_dir():
            raise Refused(
                "NoCloud", f"{path} must be the path of a data directory plus {AGENTS_SUFFIX}"
            )
        check_only_root_writes(self.agents.data)
        owner = self._cloud.data.stat()
        self._user, self._group = owner.st_uid, owner.st_gid

    def create(self) -> None:
        """Create the directories and links, and set their permissions."""
        for directory in (self.agents.data, self.agents.run, self.agents.logs):
            directory.mkdir(exist_ok=True, mode=0o700)
            os.chown(directory, 0, self._group)
            directory.chmod(stat.S_ISGID | 0o750)
        for name in LINKS:
            if not (self.agents.run / name).is_symlink():
                (self.agents.run / name).symlink_to(self._cloud.run / name)

    def copy_settings(self) -> bool:
        """Update the copied files, and return True if the agents must restart to read them.

        The copies stay unchanged while the cloud has no settings, such as during a restore.
        """
        with effective_user(self._user, self._group):
            names = (MEMBERSHIP, *STARTUP_FILES)
            contents = {name: read_regular_file(self._cloud.data / name) for name in names}
        if contents[CONFIG] is None:
            return False
        changed = [name for name in names if contents[name] != self._read_copy(name)]
        for name in changed:
            copy, content = self.agents.data / name, contents[name]
            if content is None:
                copy.unlink()
            else:
                make_directory(copy.parent)
                write_durably(copy, content)
        return any(name in STARTUP_FILES for name in changed)

    def _read_copy(self, name: str) -> bytes | None:
        return read_regular_file(self.agents.data / name)


def check_only_root_writes(path: Path) -> None:
    """Raise Refused if a user other than root can change or replace a directory."""
    for directory in (path, *path.parents, *path.resolve().parents):
        with contextlib.suppress(FileNotFoundError):
            status = directory.lstat()
            is_shared = stat.S_ISDIR(status.st_mode) and status.st_mode & 0o022
            is_sticky_parent = directory != path and status.st_mode & stat.S_ISVTX
            if status.st_uid or (is_shared and not is_sticky_parent):
                raise Refused(
                    "NotOfRoot",
                    f"the agents cannot use {path}, because a user other than root can write to "
                    f"{directory}: change its owner and mode",
                )


@contextlib.contextmanager
def effective_user(user: int, group: int) -> Iterator[None]:
    """Access files with a user's permissions, so that a link cannot expose a file of root."""
    previous_group = os.getegid()
    os.setegid(group)
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(previous_group)


def read_regular_file(path: Path) -> bytes | None:
    """Return up to `FILE_BYTES_MAX` bytes of a file, or None unless it is regular and readable."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        return os.read(fd, FILE_BYTES_MAX) if stat.S_ISREG(os.fstat(fd).st_mode) else None
    finally:
        os.close(fd)
