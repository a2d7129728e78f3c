"""Checks of the figures in docs/internals/volumes-engine.md, at a scale that tests can afford."""

from __future__ import annotations

import asyncio
import random

import numpy as np
import pytest

from core.real import RealEnv
from sim.block.write_amplification import amplification
from store.log_objects import ACCOUNT
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from volume.contract import BLOCK_BYTES
from volume.format.block_address import address_of
from volume.format.extent_map import ExtentMap
from volume.format.state import encode_state
from volume.keys import MemoryKeys
from volume.manager import volumes_on
from volume.tuning import DEFAULT_TUNING

GIB_BLOCKS = (1 << 30) // BLOCK_BYTES


def random_map(gib: int, granule: int) -> ExtentMap:
    """Return the map of a volume filled by writes of `granule` blocks in random order."""
    extents = ExtentMap()
    order = np.random.default_rng(1).permutation(gib * GIB_BLOCKS // granule)
    per_object = 1008 // granule
    for number, extent in enumerate(order.tolist()):
        address = address_of(1 + number // per_object, number % per_object * granule)
        extents.assign(extent * granule, granule, address)
    return extents


def test_map_of_1_tib_in_64_kib_extents_takes_under_100_mb() -> None:
    """It is measured on 4 GiB and multiplied by 256, as leaves have a fixed span."""
    extents = random_map(4, 16)
    overhead_bytes = 250 * len(extents.leaves)  # Overhead of the Python objects around the arrays.
    assert (extents.memory_bytes + overhead_bytes) * 256 <= 100_000_000


def test_4_kib_extents_take_four_bytes_each() -> None:
    """This is the finest possible granularity."""
    extents = random_map(1, 1)
    assert extents.memory_bytes == GIB_BLOCKS * 4


@pytest.mark.slow
def test_write_amplification_stays_below_2_5() -> None:
    """The writes are uniformly random on a full volume, at the default fill ratio."""
    tuning = DEFAULT_TUNING._replace(batch_blocks=64, collect_min_blocks=64, check_every=1)
    figures = amplification(8192, 4, tuning=tuning)
    assert figures.fullness > tuning.full_ratio - 0.02
    assert figures.amplification <= 2.5


def test_snapshot_and_clone_cost_is_independent_of_size() -> None:
    """They write only state records and no data."""

    async def bytes_written(gib: int) -> int:
        env = RealEnv()
        store = MemoryStore(env.wall_us, POLICIES)
        volumes = volumes_on(env, store, MemoryKeys(env))
        await volumes.create("v", gib << 30)
        disk = await volumes.attach("v", "test")
        rng = random.Random(gib)
        for _ in range(600):
            block = rng.randrange(gib * GIB_BLOCKS)
            await disk.write(block * BLOCK_BYTES, bytes(BLOCK_BYTES))
        await disk.flush()
        before = {name: entry.version for name, entry in store._objects.items()}
        await volumes.snapshot("v", "s")
        await volumes.clone("c", "v", "s")
        state = (await volumes._load("v")).state
        assert len(encode_state(state)) < 4096
        assert await (await volumes.view("c")).read(0, 4096) == bytes(4096)
        changed = [e for w, e in store._objects.items() if before.get(w) != e.version]
        await disk.close()
        assert {w.account for w in store._objects} == {ACCOUNT}
        return sum(len(entry.body) for entry in changed)

    for gib in (1, 100):
        assert asyncio.run(bytes_written(gib)) < 64 * 1024
