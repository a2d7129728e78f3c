"""Fake disk that behaves like the engine when a client flushes after each write."""

from __future__ import annotations

from volume.contract import WriteAcceptance, WriteCallback
from volume.memory import MemoryDisk


class WriteThroughDisk(MemoryDisk):
    """Disk that accepts writes and lets the test trigger their acknowledgement."""

    acknowledge: WriteCallback

    def try_write(
        self, offset: int, data: bytes | memoryview, acknowledge: WriteCallback
    ) -> WriteAcceptance:
        super().try_write(offset, data, acknowledge)
        self.acknowledge = acknowledge
        return WriteAcceptance.DEFERRED
