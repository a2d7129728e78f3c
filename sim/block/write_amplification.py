"""Write amplification measurement for the volume garbage collector.

It runs the real volume engine on objects that discard their data. `amplification` overwrites a
full volume uniformly at random and counts the blocks logged per block written. Checkpoints are
counted separately in bytes.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import NamedTuple

from sim.block.crash import in_virtual_time
from sim.block.crash_store import CrashObjects
from sim.env import SimEnv
from store.log_objects import VolumeObject
from volume.context import create_context
from volume.contract import BLOCK_BYTES
from volume.format.entry import decode_footer, footer_bytes
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes
from volume.tuning import DEFAULT_TUNING, Tuning


class Figures(NamedTuple):
    """Measurements of the overwrite phase.

    Attributes:
        written: Blocks written by the client.
        logged: Blocks stored in log entries.
        checkpoint_bytes: Bytes of checkpoints.
        fullness: Fraction of the log's blocks that are live, averaged over the second half.
    """

    written: int
    logged: int
    checkpoint_bytes: int
    fullness: float

    @property
    def amplification(self) -> float:
        """Blocks logged per block written."""
        return self.logged / self.written


class FooterOnlyObjects(CrashObjects):
    """Object store that retains only log entry footers. Entry data reads as zeros."""

    def __init__(self) -> None:
        super().__init__({}, random.Random(1))
        self.logged = 0
        self.checkpoint_bytes = 0
        self._sizes: dict[str, int] = {}
        self._zeros = bytes(8 << 20)

    async def add(
        self,
        volume: str,
        name: str,
        body: bytes,
        mark: str,
        stored: Callable[[], None] | None = None,
    ) -> None:
        if not name.startswith("log/"):
            self.checkpoint_bytes += len(body) if name.startswith("map/") else 0
            await super().add(volume, name, body, mark, stored)
            return
        self.logged += decode_footer(body).blocks
        self._sizes[name] = len(body)
        await super().add(volume, name, body[-footer_bytes(body) :], mark, stored)

    async def find(self, volume: str, name: str) -> VolumeObject:
        piece = await super().find(volume, name)
        if name not in self._sizes:
            return piece
        return piece._replace(size=self._sizes[name], inline=None)

    async def read(self, piece: VolumeObject, start: int, length: int) -> bytes | memoryview:
        if piece.name not in self._sizes:
            return await super().read(piece, start, length)
        footer = self.world[piece.volume][piece.name].body
        gap = piece.size - len(footer)
        if start + length <= gap:
            return memoryview(self._zeros)[:length]
        data = bytes(max(0, gap - start)) + footer[max(0, start - gap) :]
        return data[:length]


def amplification(
    blocks: int, turns: float, *, seed: int = 1, tuning: Tuning = DEFAULT_TUNING
) -> Figures:
    """Fill a volume, overwrite it at random and measure the second half of the writes.

    The volume has `blocks` blocks and receives `turns` times that many overwrites.
    """

    async def run(env: SimEnv) -> Figures:
        objects = FooterOnlyObjects()
        volumes = StoreVolumes(create_context(env, objects, MemoryKeys(env), tuning))
        await volumes.create("v", blocks * BLOCK_BYTES)
        disk = await volumes.attach("v", "test")
        rng, data, step = random.Random(seed), bytes(BLOCK_BYTES), tuning.batch_blocks
        for block in range(0, blocks, step):
            await disk.write(block * BLOCK_BYTES, data * min(step, blocks - block))
        await disk.flush()
        count, start, fullness_samples = int(blocks * turns), (0, 0), list[float]()
        ledger = disk.window.progress.ledger
        for number in range(count):
            if number == count // 2:
                start = (objects.logged, objects.checkpoint_bytes)
            await disk.write(rng.randrange(blocks) * BLOCK_BYTES, data)
            if number % step == 0:
                await disk.flush()
                await disk.maintenance.wait_idle()
                if number > count // 2:
                    fullness_samples.append(
                        ledger.live_blocks / (ledger.blocks - ledger.dead_blocks)
                    )
        return Figures(
            count - count // 2,
            objects.logged - start[0],
            objects.checkpoint_bytes - start[1],
            sum(fullness_samples) / max(1, len(fullness_samples)),
        )

    return in_virtual_time(run, seed)
