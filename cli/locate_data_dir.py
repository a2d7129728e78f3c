"""Selection of the data directory for commands that are called without `--data`.

The order is: the RINGSTACK_DATA variable, the cloud in the user's home directory (under `sudo`,
also the caller's), then the machine's cloud that `make install` configured. `--data` applies to
one command only, and never changes this selection.
"""

from __future__ import annotations

import contextlib
import os
import pwd
from collections.abc import Iterator
from pathlib import Path

from core.errors import Conflict
from core.installation import Installation

VARIABLE = "RINGSTACK_DATA"
HOME_DATA = Path(".local/share/ringstack")  # below the home directory: where a new cloud is made
MACHINE_NOTE = Path("/etc/ringstack/data")  # the cloud that the machine starts


def default_data() -> Path:
    """The directory of the cloud that is meant, or where a new one would be."""
    if named := os.environ.get(VARIABLE):
        return expanded(Path(named))
    return next((data for data in _candidates() if _is_cloud(data)), default_data_dir())


def expanded(named: Path) -> Path:
    """A directory as somebody has named it; with `sudo`, `~` is the home of whoever called that, as in their shell."""
    *_, home = _homes()
    path = home.joinpath(*named.parts[1:]) if named.parts[:1] == ("~",) else named.expanduser()
    return path.absolute()


def as_it_runs(data: Path) -> Path:
    """A directory by the name under which its cloud runs: processes and namespaces are known by that, and links give it others.

    Raises Conflict when it was moved from under its cloud.
    """
    installation = Installation(data)
    try:
        process = Path(f"/proc/{int(installation.pid_file.read_text())}")
        words = (process / "cmdline").read_bytes().split(b"\0")
        began = words.index(b"cli.supervisor")
        named = Path(os.fsdecode(words[words.index(b"--data", began) + 1]))
        if process.stat().st_uid != installation.pid_file.stat().st_uid:
            return data  # the id has gone to somebody else, who may call anything so
        if named.exists() and named.samefile(data):
            return named
        held = {os.path.realpath(one) for one in (process / "fd").iterdir()}
    except (OSError, ValueError, IndexError):  # no cloud runs that we may look at
        return data
    if str((installation.run / "lock").resolve()) in held:
        raise Conflict(
            "MovedRunning",
            f"the cloud in {data} still runs, as {named}: move it back there, `ringstack down`, and move it then",
        )
    return data


def meaning(data: Path) -> dict[str, str]:
    """Return the environment variables that select this cloud for a command."""
    return {VARIABLE: str(data.absolute())}


def _is_cloud(data: Path) -> bool:
    """Whether one is there that we may look at: the machine's is its owner's."""
    try:
        return Installation(data).exists
    except PermissionError:
        return False


def default_data_dir() -> Path:
    """Where this user's first cloud is made; with `sudo` that of whoever called it, who is to use it without."""
    *_, home = _homes()
    return home / HOME_DATA


def _candidates() -> Iterator[Path]:
    yield from (home / HOME_DATA for home in _homes())
    yield from _noted(MACHINE_NOTE)


def _homes() -> Iterator[Path]:
    """The user's own; for `sudo` also that of whoever called it."""
    yield Path.home()
    caller = os.environ.get("SUDO_USER")
    if caller and os.geteuid() == 0:
        with contextlib.suppress(KeyError):
            yield Path(pwd.getpwnam(caller).pw_dir)


def _noted(note: Path) -> Iterator[Path]:
    with contextlib.suppress(OSError, ValueError):
        yield Path(os.fsdecode(note.read_bytes()).removesuffix("\n"))
