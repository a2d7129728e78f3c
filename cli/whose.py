"""Which cloud a command means when nobody says so with `--data`.

The same one for everybody on a machine: `sudo ringstack` finds the cloud of whoever calls it, a cloud that was started with `--data` is
remembered, and `make install` names one for all users.
"""

from __future__ import annotations

import contextlib
import os
import pwd
from collections.abc import Iterator
from pathlib import Path

from core.errors import Conflict
from core.installation import Installation
from core.real import make_directory, write_durably

VARIABLE = "RINGSTACK_DATA"
HOME_DATA = Path(".local/share/ringstack")  # below the home directory: where a new cloud is made
NOTE = Path(
    "ringstack/data"
)  # below a user's settings: the directory that was last named with `--data`
MACHINE_NOTE = Path("/etc/ringstack/data")  # the cloud that the machine starts


def default_data() -> Path:
    """The directory of the cloud that is meant, or where a new one would be."""
    if named := os.environ.get(VARIABLE):
        return expanded(Path(named))
    return next((data for data in _candidates() if _is_cloud(data)), own_data())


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
    """The environment in which commands mean this cloud, and nobody remembers it afterwards."""
    return {VARIABLE: str(data.absolute())}


def _is_cloud(data: Path) -> bool:
    """Whether one is there that we may look at: the machine's is its owner's."""
    try:
        return Installation(data).exists
    except PermissionError:
        return False


def own_data() -> Path:
    """Where this user's first cloud is made; with `sudo` that of whoever called it, who is to use it without."""
    *_, home = _homes()
    return home / HOME_DATA


def _candidates() -> Iterator[Path]:
    homes = list(_homes())
    yield from (home / HOME_DATA for home in homes)
    for home in reversed(homes):  # what root has tried once does not hide the caller's
        yield from _remembered(home / ".config" / NOTE)
    yield from _remembered(_own_note())
    yield from _noted(MACHINE_NOTE)


def _homes() -> Iterator[Path]:
    """The user's own; for `sudo` also that of whoever called it."""
    yield Path.home()
    caller = os.environ.get("SUDO_USER")
    if caller and os.geteuid() == 0:
        with contextlib.suppress(KeyError):
            yield Path(pwd.getpwnam(caller).pw_dir)


def _own_note() -> Path:
    """With `sudo` that of whoever called it, who is to find the same cloud without."""
    *_, home = _homes()
    return Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config") / NOTE


def _remembered(note: Path) -> Iterator[Path]:
    """What a user has noted, while it is that user's or root's: what was removed in /tmp, say, anybody can make again."""
    for data in _noted(note):
        with contextlib.suppress(OSError):
            if data.stat().st_uid in {0, note.stat().st_uid}:
                yield data


def _noted(note: Path) -> Iterator[Path]:
    with contextlib.suppress(OSError, ValueError):
        yield Path(os.fsdecode(note.read_bytes()).removesuffix("\n"))


def remember(data: Path) -> None:
    """Have further commands of this user find a cloud without `--data`, as long as there is none where they look first."""
    note = _own_note()
    if data == default_data():
        return
    with contextlib.suppress(OSError):  # a home that cannot be written is no reason not to start
        make_directory(note.parent)
        write_durably(note, os.fsencode(f"{data}\n"))
