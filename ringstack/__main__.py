"""Entry point of the `ringstack` command, which prepares the interpreter and loads the CLI.

This module imports only the standard library, so that it also runs on an unsupported system.
"""

from __future__ import annotations

import os
import platform
import sys
from importlib.machinery import PathFinder
from pathlib import Path

PACKAGES = (
    *("authd", "bench", "blockd", "computed", "core", "imaged", "networkd", "objectd", "proxy"),
    *("ring", "sim", "store", "volume"),
)
UNSUPPORTED = (
    "Ringstack runs only on 64-bit Linux with glibc, so use its container image on this system "
    "(see docs/guides/container.md)."
)


def _hides_our_packages(entry: str) -> bool:
    """Return True if an import directory has a foreign module with the name of one of ours."""
    directory = Path(entry).resolve()
    if os.access(directory / "ringstack" / "__init__.py", os.F_OK):
        return False
    specs = (PathFinder.find_spec(name, [str(directory)]) for name in PACKAGES)
    return any(spec is not None and spec.origin is not None for spec in specs)


def isolate_imports() -> None:
    """Keep the user's own `core` or `store` package from this process and from its children."""
    entries = os.environ["PYTHONPATH"].split(os.pathsep) if os.environ.get("PYTHONPATH") else []
    foreign = {Path(e).resolve() for e in (sys.path[0], *entries) if _hides_our_packages(e)}
    sys.path[:] = [entry for entry in sys.path if Path(entry).resolve() not in foreign]
    if entries:
        directories = (Path(entry).resolve() for entry in entries)
        os.environ["PYTHONPATH"] = os.pathsep.join(str(d) for d in directories if d not in foreign)
    os.environ["PYTHONSAFEPATH"] = "1"  # `python -m` then ignores the working directory.


def main() -> None:
    """Run the command, or exit with one sentence if this system cannot run Ringstack."""
    if platform.system() != "Linux" or platform.libc_ver()[0] != "glibc" or sys.maxsize < 1 << 32:
        sys.exit(UNSUPPORTED)
    isolate_imports()
    from ringstack.cli.main import main as run_command

    run_command()


if __name__ == "__main__":
    main()
