"""Files that mark the exports that were taken away from their clients.

Another node has taken over the volume, or the API has closed the export while it was in use.
The compute agent reads the marks, so that it can stop an evacuated guest without the API. A mark is
an empty file next to the export sockets, which the agent can reach in every kind of installation.
A missing socket cannot serve as the signal, because a restart of the block daemon also removes it.
"""

from __future__ import annotations

import contextlib
import logging
import time
from pathlib import Path

from core.real import make_directory

log = logging.getLogger("ringstack.block")

SUFFIX = ".fenced"
RETENTION_S = 7 * 86_400


class FenceMarks:
    """The marks in one directory. An export's name is the ID of its attachment."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def add(self, name: str) -> None:
        """Mark an export as fenced, and delete expired marks. A failure is only logged."""
        try:
            make_directory(self._directory)
            for path in self._directory.glob(f"*{SUFFIX}"):
                if time.time() - path.stat().st_mtime > RETENTION_S:
                    path.unlink()
            (self._directory / f"{name}{SUFFIX}").touch()
        except OSError as error:
            log.warning("could not mark export %s as fenced: %s", name, error)

    def remove(self, name: str) -> None:
        """Delete an export's mark before the export is served again, or raise OSError."""
        (self._directory / f"{name}{SUFFIX}").unlink(missing_ok=True)

    def names(self) -> frozenset[str]:
        """Return the names of the marked exports, or none if the directory cannot be read."""
        with contextlib.suppress(OSError):
            return frozenset(path.stem for path in self._directory.glob(f"*{SUFFIX}"))
        return frozenset()
