"""Cache of open files that belong to objectds on this machine.

Files are opened in a thread, because a disk may hang. A deleted or idle file is closed promptly:
its space is freed, and its disk can be unmounted, only then.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict

from core.env import Env, SharedFile

FILES_MAX = 256
CHECK_S = 3.0  # Interval between checks for deleted and idle files.


class SharedFiles:
    """LRU cache of open files, by path."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._files: OrderedDict[str, SharedFile] = OrderedDict()
        self._opening: dict[str, asyncio.Task[None]] = {}
        # Both sets cover the time since the last check.
        self._used: set[str] = set()
        self._unreadable: set[str] = set()
        self._timer: asyncio.TimerHandle | None = None

    def get(self, path: str) -> SharedFile | None:
        """Return the file if it is open. Otherwise, start opening it and return None.

        Use the file immediately, because the cache may close it later.
        """
        file = self._files.get(path)
        if file is not None:
            self._files.move_to_end(path)
            self._used.add(path)
        elif path not in self._opening and path not in self._unreadable:
            self._opening[path] = asyncio.get_running_loop().create_task(self._open(path))
        return file

    async def wait_open(self, path: str) -> SharedFile | None:
        """Return the file as `get` does once it is open, or None if it is unreadable."""
        file = self.get(path)
        if file is None and path in self._opening:
            await asyncio.wait([self._opening[path]])
            return self._files.get(path)
        return file

    def is_unreadable(self, path: str) -> bool:
        """Return True if a recent attempt to open the file has failed."""
        return path in self._unreadable

    def discard(self, path: str) -> None:
        """Close a file after a failed read. Its path may now lead to a replaced disk."""
        file = self._files.pop(path, None)
        if file is not None:
            file.close()

    async def _open(self, path: str) -> None:
        try:
            file = await self._env.open_shared(path)
        finally:
            del self._opening[path]
        if file is None:
            self._unreadable.add(path)
        else:
            self._files[path] = file
            self._used.add(path)
        if len(self._files) > FILES_MAX:
            self.discard(next(iter(self._files)))
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._close_unneeded)

    def _close_unneeded(self) -> None:
        """Close deleted and idle files, and schedule another check while any file is open."""
        for path, file in list(self._files.items()):
            if path not in self._used or file.removed:
                self.discard(path)
        self._used.clear()
        self._unreadable.clear()
        self._timer = None
        if self._files:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._close_unneeded)

    def close(self) -> None:
        """Close all files."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for task in self._opening.values():
            task.cancel()
        while self._files:
            self._files.popitem()[1].close()
