"""Seeded faults against real daemons: SIGKILL, SIGSTOP and network partitions.

The supervisor is never targeted, because it restarts killed daemons as it would in production.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager

KILL = "kill"
PAUSE = "pause"
PARTITION = "partition"
KINDS = (KILL, PAUSE, PARTITION)
INTERVAL_S = 1.5
PAUSE_S = 2.5
PARTITION_S = 6.0

Pids = Callable[[], dict[str, int]]
Partition = Callable[[random.Random], AbstractContextManager[None]]


class LiveNemesis:
    """Nemesis that repeatedly injects one of the selected faults at random."""

    def __init__(
        self,
        pids: Pids,
        kinds: Sequence[str],
        seed: int,
        partition: Partition | None = None,
        *,
        every_s: float = INTERVAL_S,
        pause_s: float = PAUSE_S,
    ) -> None:
        self._every_s, self._pause_s = every_s, pause_s
        self._pids = pids
        self._partition = partition
        self._kinds = list(kinds)
        self._random = random.Random(seed)
        self.fault_counts: dict[str, int] = dict.fromkeys(kinds, 0)

    async def run(self) -> None:
        """Inject faults until cancelled. A paused daemon is resumed on cancellation."""
        if not self._kinds:
            return
        while True:
            await asyncio.sleep(self._every_s * (0.5 + self._random.random()))
            kind = self._random.choice(self._kinds)
            if kind == PARTITION and self._partition is not None:
                self.fault_counts[kind] += 1
                with self._partition(self._random):
                    await asyncio.sleep(PARTITION_S * self._random.random())
                continue
            name, pid = self._random.choice(sorted(self._pids().items()))
            del name
            self.fault_counts[kind] += 1
            with contextlib.suppress(ProcessLookupError):
                if kind == KILL:
                    os.kill(pid, signal.SIGKILL)
                else:
                    await self._pause(pid)

    async def _pause(self, pid: int) -> None:
        os.kill(pid, signal.SIGSTOP)
        try:
            await asyncio.sleep(self._pause_s * self._random.random())
        finally:
            os.kill(pid, signal.SIGCONT)
