"""Files of objectds on this machine, open for reading. One that has been removed is closed soon: its space is free only then."""

from __future__ import annotations

import asyncio
from collections import OrderedDict

from core.env import Env, SharedFile

FILES_MAX = 256
LOOK_S = 3.0  # at which of them have been removed


class SharedFiles:
    """Open files by path, those used last."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._files: OrderedDict[str, SharedFile] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None

    def get(self, path: str) -> SharedFile | None:
        """The file, or None when it has gone or may not be read. Use it at once: it may be closed later."""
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
            self._timer = asyncio.get_running_loop().call_later(LOOK_S, self._look)
        return file

    def _look(self) -> None:
        """Close what has been removed, and look again while there is anything."""
        for path in [path for path, file in self._files.items() if file.removed]:
            self._files.pop(path).close()
        self._timer = None
        if self._files:
            self._timer = asyncio.get_running_loop().call_later(LOOK_S, self._look)

    def close(self) -> None:
        """Close all."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._files:
            self._files.popitem()[1].close()
