"""On-demand installation of test tools, serialized across workers and all-or-nothing."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shutil
import subprocess
import tempfile
import venv
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

LOCK = Path(tempfile.gettempdir()) / "ringstack-tests-installing.lock"
TIMEOUT_S = 900
STAMP = "installed"
PROGRAMS = Path(__file__).parents[2] / ".venv" / "programs"


def require_root(purpose: str) -> None:
    """Skip the current test unless it runs as root. `purpose` starts with a verb."""
    if os.geteuid() != 0:
        pytest.skip(f"needs root to {purpose}")


@contextlib.contextmanager
def install_lock() -> Iterator[None]:
    """Hold the machine-wide installation lock, whose file may belong to another user."""
    with contextlib.suppress(FileExistsError):
        LOCK.touch(exist_ok=False)
        LOCK.chmod(0o644)
    with LOCK.open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def run(*command: str | Path) -> str:
    """Run a command, assert that it succeeds and return its output."""
    result = subprocess.run(
        [str(word) for word in command],
        capture_output=True,
        text=True,
        env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
        timeout=TIMEOUT_S,
        check=False,
    )
    assert result.returncode == 0, f"{command}: {result.stdout[-2000:]}{result.stderr[-2000:]}"
    return result.stdout


def debian(missing: Callable[[], set[str]]) -> None:
    """Install the Debian packages that `missing` returns. Without root, skip the test instead."""
    if not (packages := missing()):
        return
    require_root(f"install the Debian packages {', '.join(sorted(packages))}")
    with install_lock():
        packages = missing()  # Another worker may have installed them meanwhile.
        if packages:
            run("apt-get", "update", "-qq")
            run("apt-get", "install", "-y", "-qq", *sorted(packages))


def go(directory: Path, module: str, release: str = "local") -> Path:
    """Return the binary of a Go module (`path@version`), building it if needed.

    Old modules need an old Go `release`.
    """
    binary = directory / module.partition("@")[0].rpartition("/")[2]
    if not binary.exists():
        program("go", "go-nocgo")
        with install_lock(), tempfile.TemporaryDirectory() as sources:
            if not binary.exists():
                downloaded = json.loads(run("go", "mod", "download", "-json", module))["Dir"]
                run("cp", "--recursive", f"{downloaded}/.", sources)
                run("chmod", "--recursive", "u+w", sources)  # The build updates go.mod.
                build = ("go", "build", "-C", sources, "-mod=mod", "-o", binary, ".")
                run("env", f"GOTOOLCHAIN={release}", *build)
    return binary


def conda(directory: Path, *packages: str) -> Path:
    """Return `directory`, after installing packages from conda-forge there with micromamba."""
    stamp, requirements = directory / STAMP, "\n".join(packages)
    with install_lock():
        if not stamp.exists() or stamp.read_text() != requirements:
            assert shutil.which("micromamba"), f"Install micromamba, which provides {packages}."
            run("micromamba", "create", "-y", "-q", "-p", directory, "-c", "conda-forge", *packages)
            stamp.write_text(requirements)
    return directory


def program(name: str, package: str) -> Path:
    """Return a program's path. If it is missing, add its conda-forge package to the `PATH`."""
    if path := shutil.which(name):
        return Path(path)
    directory = conda(PROGRAMS / package, package) / "bin"
    os.environ["PATH"] += f":{directory}"
    return directory / name


def environment(directory: Path, *packages: str) -> Path:
    """Return the `bin` directory of a virtual environment with the PyPI packages."""
    stamp = directory / STAMP
    requirements = "\n".join(packages)
    if not stamp.exists() or stamp.read_text() != requirements:
        with install_lock():
            if not stamp.exists() or stamp.read_text() != requirements:
                venv.create(directory, with_pip=True, clear=True)
                run(directory / "bin" / "pip", "install", "--quiet", "--no-compile", *packages)
                stamp.write_text(requirements)
    return directory / "bin"
