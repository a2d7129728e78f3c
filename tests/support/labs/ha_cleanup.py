"""A guard process that removes a lab's processes and files, even if the test is killed.

The guard has its own session, and acts when the test's end of a pipe closes.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from core.installation import Installation
from core.runtime.netns import host_namespace, list_namespaces
from sim.chaos.network import PREFIX, remove_namespace


@contextlib.contextmanager
def guard(root: Path) -> Iterator[None]:
    """Delete `root` and this process's namespaces when the block or this process ends."""
    with subprocess.Popen(
        [sys.executable, "-m", __name__, str(root), str(os.getpid())],
        cwd=Path(__file__).parents[3],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    ):
        yield


def remove_lab(root: Path, creator_pid: str) -> None:
    """Remove the machines' namespaces, then those of their tenant networks, then the files."""
    tenant_prefixes = [host_namespace(Installation(path / "data")) for path in root.iterdir()]
    for prefix in (f"{PREFIX}-{creator_pid}", *tenant_prefixes):
        for name in list_namespaces(prefix):
            remove_namespace(name)
    shutil.rmtree(root, ignore_errors=True)


if __name__ == "__main__":
    sys.stdin.read()
    remove_lab(Path(sys.argv[1]), sys.argv[2])
