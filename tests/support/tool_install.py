"""What tests install when it is missing: one at a time, however many workers want it, and whole or not at all."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import subprocess
import tempfile
import venv
from collections.abc import Callable, Iterator
from pathlib import Path

LOCK = Path(tempfile.gettempdir()) / "ringstack-tests-installing.lock"
TIMEOUT_S = 900
STAMP = "installed"


@contextlib.contextmanager
def alone() -> Iterator[None]:
    """Nobody else on this machine installs meanwhile."""
    with LOCK.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def run(*command: str | Path) -> str:
    """What a command says that must succeed."""
    done = subprocess.run(
        [str(word) for word in command],
        capture_output=True,
        text=True,
        env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
        timeout=TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, f"{command}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
    return done.stdout


def debian(missing: Callable[[], set[str]]) -> None:
    """Install the packages of Debian that `missing` names, if any."""
    if not missing():
        return
    with alone():
        packages = missing()  # another worker may have been here
        if packages:
            run("apt-get", "update", "-qq")
            run("apt-get", "install", "-y", "-qq", *sorted(packages))


def go(directory: Path, module: str, release: str = "local") -> Path:
    """The program of a Go module (`path@version`), built when it is not in the directory; old ones need an old release of Go."""
    found = directory / module.partition("@")[0].rpartition("/")[2]
    if not found.exists():
        with alone(), tempfile.TemporaryDirectory() as sources:
            if not found.exists():
                downloaded = json.loads(run("go", "mod", "download", "-json", module))["Dir"]
                run("cp", "--recursive", f"{downloaded}/.", sources)
                run("chmod", "--recursive", "u+w", sources)  # the build notes what it needs
                build = ("go", "build", "-C", sources, "-mod=mod", "-o", found, ".")
                run("env", f"GOTOOLCHAIN={release}", *build)
    return found


def environment(directory: Path, *packages: str) -> Path:
    """The directory of the commands of a virtual environment that has packages of PyPI."""
    stamp = directory / STAMP
    wanted = "\n".join(packages)
    if not stamp.exists() or stamp.read_text() != wanted:
        with alone():
            if not stamp.exists() or stamp.read_text() != wanted:
                venv.create(directory, with_pip=True, clear=True)
                run(directory / "bin" / "pip", "install", "--quiet", *packages)
                stamp.write_text(wanted)
    return directory / "bin"
