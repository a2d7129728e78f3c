"""A process that writes to a volume until it is fenced or killed.

Its arguments are DATA VOLUME SEED FIRST. Each block contains the number of the write that produced
it. After each acknowledged flush the number is printed, so the reader knows which writes must
survive.
"""

from __future__ import annotations

import asyncio
import random
import sys
from pathlib import Path

from core.installation import Installation
from core.real import RealEnv
from sim.block.model import block_data
from store.cluster_store import ClusterStore
from store.connect import connect
from volume.contract import BLOCK_BYTES, Fenced
from volume.keys import MemoryKeys
from volume.manager import volumes_on

BLOCKS = 2048
WRITES_MAX = 20_000


def plan(seed: int, number: int) -> tuple[int, int]:
    """Return the first block and the block count of a write."""
    rng = random.Random(f"{seed}/{number}")
    block = rng.randrange(BLOCKS)
    return block, min(BLOCKS - block, rng.choice([1, 1, 1, 2, 4]))


async def main(data: str, volume: str, seed: int, first: int) -> None:
    env = RealEnv()
    cluster = connect(Installation(Path(data)), env)
    await cluster.wait_up(60)
    volumes = volumes_on(env, ClusterStore(cluster), MemoryKeys(env))
    disk = await volumes.attach(volume, "writer")
    print("attached", flush=True)
    rng = random.Random(seed + first)
    try:
        for number in range(first + 1, first + WRITES_MAX):
            block, count = plan(seed, number)
            await disk.write(block * BLOCK_BYTES, block_data(number, count))
            if rng.random() < 0.05:
                await disk.flush()
                print(number, flush=True)
    except Fenced:
        print("fenced", flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
