"""NBD and QEMU command-line tools for tests, installed from Debian on demand."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from tests.support import tool_install

PACKAGES = {
    "nbdinfo": "libnbd-bin",
    "nbdfuse": "libnbd-bin",
    "nbdkit": "nbdkit",
    "losetup": "mount",
    "qemu-img": "qemu-utils",
    "fio": "fio",
    "psktool": "gnutls-bin",
    "mkfs.ext4": "e2fsprogs",
    "mkfs.vfat": "dosfstools",
    "mkfs.xfs": "xfsprogs",
    "fusermount3": "fuse3",
}
LIBNBD = Path("/usr/lib/python3/dist-packages/nbd.py")


def install(*programs: str) -> None:
    """Install any missing programs; `nbdsh` stands for libnbd's Python module."""

    def missing() -> set[str]:
        others = (program for program in programs if program != "nbdsh")
        packages = {PACKAGES[program] for program in others if shutil.which(program) is None}
        if "nbdsh" in programs and not LIBNBD.exists():
            packages.add("python3-libnbd")
        return packages

    tool_install.debian(missing)


def run(*command: str | Path, timeout_s: float = 600) -> str:
    """Run a command, assert that it succeeds and return its output."""
    result = subprocess.run(
        [str(word) for word in command],
        capture_output=True,
        text=True,
        timeout=timeout_s,
        check=False,
    )
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def nbdsh(uri: str, script: str) -> str:
    """Run a script with the libnbd handle `h` connected to an export."""
    return run("/usr/bin/python3", "-m", "nbd", "-u", uri, "-c", script)
