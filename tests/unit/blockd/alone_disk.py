"""Fake disk that behaves like the engine when a client flushes after each write."""

from __future__ import annotations

from volume.contract import Taken, Told
from volume.memory import MemoryDisk


class AloneDisk(MemoryDisk):
    """Disk that accepts writes and lets the test trigger their acknowledgement."""

    told: Told

    def take(self, offset: int, data: bytes | memoryview, acknowledge: Told) -> Taken:
        super().take(offset, data, acknowledge)
        self.told = acknowledge
        return Taken.TOLD_LATER
