"""Seeded faults against real daemons: SIGKILL, SIGSTOP, network partitions and ring changes.

The supervisor is never targeted, because it restarts killed daemons as it would in production.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from core.installation import Installation
from ring.store import RingStore

KILL = "kill"
PAUSE = "pause"
PARTITION = "partition"
RING = "ring"
SPLIT = "split"
KINDS = (KILL, PAUSE, PARTITION, RING, SPLIT)
RING_WEIGHTS = (40, 70, 100)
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
        # `RingChanger` and `sim.chaos.growth` cause the other two.
        self._kinds = [kind for kind in kinds if kind not in {RING, SPLIT}]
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


class RingChanger:
    """Nemesis that changes the weight of a random device whenever no rebalance is running.

    It runs beside `LiveNemesis`, so that daemons also fail during the changes.
    """

    def __init__(self, primary: Installation, seed: int) -> None:
        self._primary = primary
        self._store = RingStore(primary.ring)
        self._random = random.Random(seed)
        self._first_epoch = max(self._store.numbers())

    @property
    def epoch_count(self) -> int:
        """The number of ring epochs that were published since the start."""
        return max(self._store.numbers()) - self._first_epoch

    async def run(self) -> None:
        """Change the ring with the operator's commands until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            device = self._random.choice(self._store.draft().devices)
            weight = self._random.choice([w for w in RING_WEIGHTS if w != device.weight])
            await self._command("set-weight", device.name, str(weight))
            await self._command("apply")

    async def _command(self, *arguments: str) -> None:
        """Run a `ringstack ring` command, which may fail while a daemon is down."""
        process = await asyncio.create_subprocess_exec(
            Path(sys.executable).with_name("ringstack"),
            *("ring", *arguments, "--data", str(self._primary.data)),
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        try:
            await process.wait()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
