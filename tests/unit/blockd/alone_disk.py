"""A volume whose client flushes after each write, as the engine behaves then."""

from __future__ import annotations

from volume.contract import Taken, Told
from volume.memory import MemoryDisk


class AloneDisk(MemoryDisk):
    """Takes writes and has their clients told when the test says so."""

    told: Told

    def take(self, offset: int, data: bytes | memoryview, told: Told) -> Taken:
        super().take(offset, data, told)
        self.told = told
        return Taken.TOLD_LATER
