"""The locks that serialize the opening and closing of exports.

Each export name and each volume has its own lock, so a volume that waits for storage delays no
other volume.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Mapping
from weakref import WeakValueDictionary

from blockd.agent.wire import OpenCall


class ExportLocks:
    """The locks of one node. `open_calls` returns its recorded exports by name."""

    def __init__(self, open_calls: Callable[[], Mapping[str, OpenCall]]) -> None:
        self._open_calls = open_calls
        self._names = WeakValueDictionary[str, asyncio.Lock]()
        self._volumes = WeakValueDictionary[str, asyncio.Lock]()

    def volume(self, volume_id: str) -> asyncio.Lock:
        """Return the lock of a volume. Its holder must not wait for the lock of a name."""
        return self._volumes.setdefault(volume_id, asyncio.Lock())

    @contextlib.asynccontextmanager
    async def export(self, name: str, volume_id: str = "") -> AsyncIterator[None]:
        """Lock a name, and then `volume_id` or else the volume that the name exports."""
        async with self._names.setdefault(name, asyncio.Lock()):
            if not volume_id and (call := self._open_calls().get(name)):
                volume_id = call.volume_id
            async with self.volume(volume_id) if volume_id else contextlib.nullcontext():
                yield
