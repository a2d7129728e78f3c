"""Selection of the data directory for commands that are called without `--data`.

The order is: the RINGSTACK_DATA variable, the cloud in the user's home directory (under `sudo`,
also the caller's), then the machine's cloud that `make install` or the Debian package configured.
`--data` applies to one command only, and never changes this selection.
"""

from __future__ import annotations

import contextlib
import os
import pwd
from collections.abc import Iterator
from pathlib import Path

from core.errors import Conflict
from core.installation import SUPERVISOR_MODULES, Installation
from ringstack.machine import packaged

DATA_DIR_VARIABLE = "RINGSTACK_DATA"
# Default location of a new cloud, relative to the home directory.
HOME_DATA = Path(".local/share/ringstack")
# File that holds the data directory of the cloud started at boot.
SYSTEM_DATA_DIR_FILE = Path("/etc/ringstack/data")


def default_data() -> Path:
    """Return the data directory to use if `--data` is not given.

    The environment variable `DATA_DIR_VARIABLE` takes precedence, then the first standard location
    that holds a cloud, then the default location for a new cloud. For the command of the Debian
    package, that location is the service's directory.
    """
    if from_environment := os.environ.get(DATA_DIR_VARIABLE):
        return expand_path(Path(from_environment))
    fallback = packaged.DATA if packaged.is_running_from_package() else default_data_dir()
    return next((data for data in _candidates() if _is_cloud(data)), fallback)


def expand_path(directory: Path) -> Path:
    """Expand `~` in a path and make it absolute.

    Under `sudo`, `~` is the invoking user's home directory, as in their shell.
    """
    *_, home = _homes()
    path = (
        home.joinpath(*directory.parts[1:])
        if directory.parts[:1] == ("~",)
        else directory.expanduser()
    )
    return path.absolute()


def canonical_data_dir(data: Path) -> Path:
    """Return the path with which the running cloud in `data` was started, or else `data`.

    Symlinks can give one data directory several paths. The cloud's processes and namespaces are
    identified by the path used at startup, so commands must use the same path.

    Raises:
        Conflict: The directory was moved while its cloud was running.
    """
    installation = Installation(data)
    try:
        process = Path(f"/proc/{int(installation.pid_file.read_text())}")
        argv = (process / "cmdline").read_bytes().split(b"\0")
        module_index = [os.fsdecode(word) in SUPERVISOR_MODULES for word in argv].index(True)
        running_path = Path(os.fsdecode(argv[argv.index(b"--data", module_index) + 1]))
        if process.stat().st_uid != installation.pid_file.stat().st_uid:
            # Another user's process has reused the PID, so its arguments are untrusted.
            return data
        if running_path.exists() and running_path.samefile(data):
            return running_path
        open_files = {os.path.realpath(descriptor) for descriptor in (process / "fd").iterdir()}
    except (OSError, ValueError, IndexError):  # No running cloud is visible to this user.
        return data
    if str((installation.run / "lock").resolve()) in open_files:
        raise Conflict(
            "MovedRunning",
            (
                f"the cloud in {data} is still running as {running_path}: move it back there, "
                "run `ringstack down`, then move it again"
            ),
        )
    return data


def environment_for(data: Path) -> dict[str, str]:
    """Return the environment variables that select this cloud for a command."""
    return {DATA_DIR_VARIABLE: str(data.absolute())}


def _is_cloud(data: Path) -> bool:
    """Return True if a directory holds a cloud that this user can access."""
    try:
        return Installation(data).exists
    except PermissionError:
        return False


def default_data_dir() -> Path:
    """Return the directory for this user's first cloud.

    Under `sudo`, it is in the invoking user's home directory, so that they can use the cloud
    without `sudo`.
    """
    *_, home = _homes()
    return home / HOME_DATA


def _candidates() -> Iterator[Path]:
    yield from (home / HOME_DATA for home in _homes())
    yield from _read_data_dir_file(SYSTEM_DATA_DIR_FILE)


def _homes() -> Iterator[Path]:
    """Yield this user's home directory and, under `sudo`, the invoking user's."""
    yield Path.home()
    caller = os.environ.get("SUDO_USER")
    if caller and os.geteuid() == 0:
        with contextlib.suppress(KeyError):
            yield Path(pwd.getpwnam(caller).pw_dir)


def _read_data_dir_file(file: Path) -> Iterator[Path]:
    with contextlib.suppress(OSError, ValueError):
        yield Path(os.fsdecode(file.read_bytes()).removesuffix("\n"))
