"""Cache of open files that belong to objectds on this machine.

A deleted file is closed promptly, because its space is freed only then.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict

from core.env import Env, SharedFile

FILES_MAX = 256
CHECK_S = 3.0  # Interval between checks for deleted files.


class SharedFiles:
    """LRU cache of open files, by path."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._files: OrderedDict[str, SharedFile] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None

    def get(self, path: str) -> SharedFile | None:
        """Return the open file, or None if it is missing or unreadable.

        Use it immediately, because the cache may close it later.
        """
        file = self._files.get(path)
        if file is not None:
            self._files.move_to_end(path)
            return file
        file = self._env.open_shared(path)
        if file is None:
            return None
        self._files[path] = file
        if len(self._files) > FILES_MAX:
            self._files.popitem(last=False)[1].close()
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._close_deleted)
        return file

    def _close_deleted(self) -> None:
        """Close deleted files, and schedule another check while any file is open."""
        for path in [path for path, file in self._files.items() if file.removed]:
            self._files.pop(path).close()
        self._timer = None
        if self._files:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._close_deleted)

    def close(self) -> None:
        """Close all files."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._files:
            self._files.popitem()[1].close()
