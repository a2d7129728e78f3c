"""Crash consistency of volumes when real writers or storage nodes are killed or paused."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from core.installation import Installation
from core.real import RealEnv
from sim.block.model import content_of
from store.cluster_store import ClusterStore
from store.connect import connect
from tests.support.running_cloud import RunningCloud, kill
from tests.system.volume_writer import BLOCKS, plan
from volume.contract import BLOCK_BYTES
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes, volumes_on

pytestmark = pytest.mark.slow
ROUNDS = 4
SEED = 7


@contextmanager
def writer(data: Path, volume: str, first: int) -> Iterator[subprocess.Popen[str]]:
    """Run an attached writer process for the duration of the context."""
    script = Path(__file__).with_name("volume_writer.py")
    process = subprocess.Popen(
        [sys.executable, script, data, volume, str(SEED), str(first)],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
    )
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "attached\n"
        yield process
    finally:
        process.kill()
        process.communicate()


def read_flushes(process: subprocess.Popen[str], count: int) -> list[str]:
    """Wait for `count` flushes of a writer, and return their write numbers."""
    assert process.stdout is not None
    return [process.stdout.readline().strip() for _ in range(count)]


def read_rest(process: subprocess.Popen[str]) -> list[str]:
    """Wait for a writer to exit, and return the remaining lines of its output."""
    assert process.stdout is not None
    return process.stdout.read().split()


def with_volumes(data: Path, work: Callable[[StoreVolumes], Awaitable[Any]]) -> Any:
    async def run() -> Any:
        env = RealEnv()
        cluster = connect(Installation(data), env)
        await cluster.wait_up(60)
        try:
            return await work(volumes_on(env, ClusterStore(cluster), MemoryKeys(env)))
        finally:
            cluster.close()

    return asyncio.run(run())


def create_volume(data: Path, volume: str) -> None:
    with_volumes(data, lambda volumes: volumes.create(volume, BLOCKS * BLOCK_BYTES))


def read_blocks(data: Path, volume: str) -> Any:
    async def work(volumes: StoreVolumes) -> Any:
        disk = await volumes.attach(volume, "judge")
        blocks = content_of(await disk.read(0, disk.size))
        disk.abandon()
        return blocks

    return with_volumes(data, work)


def prefix_end(blocks: Any, first: int, flushed: int, start: Any) -> int | None:
    """Return the write number, at or after the last flush, whose prefix matches `blocks`."""
    state = start.copy()
    for number in range(first, flushed + 20_000):
        if number > first:
            block, count = plan(SEED, number)
            state[block : block + count] = number
        if number >= flushed and np.array_equal(state, blocks):
            return number
    return None


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory):
    running = RunningCloud(tmp_path_factory.mktemp("volumes") / "data")
    running.up()
    yield running
    running.end()


@pytest.mark.long
def test_killed_writer_leaves_a_prefix_of_its_writes(cloud: RunningCloud) -> None:
    """The kill time varies by round, and every other round also kills a storage process."""
    create_volume(cloud.data, "v")
    names = [row["name"] for row in cloud.processes() if row["name"].startswith("objectd")]
    state, number = np.zeros(BLOCKS, np.uint64), 0
    for turn in range(ROUNDS):
        with writer(cloud.data, "v", number) as process:
            lines = read_flushes(process, 5)
            time.sleep(0.17 * turn)  # Varies the phase of the write that the kill interrupts.
            if turn % 2:
                kill(cloud.pid(names[turn % len(names)]))
                time.sleep(0.3)
            process.send_signal(signal.SIGKILL)
            lines += read_rest(process)
        flushed = max([number, *(int(line) for line in lines)])
        blocks = read_blocks(cloud.data, "v")
        assert blocks is not None
        reached = prefix_end(blocks, number, flushed, state)
        assert reached is not None, f"round {turn}: no prefix at or after write {flushed}"
        state, number = blocks, reached
    assert number > 100


@pytest.mark.long
def test_paused_writer_is_fenced_when_it_resumes(cloud: RunningCloud) -> None:
    """The writer gets a fencing error, and none of its later writes become visible."""
    create_volume(cloud.data, "w")
    with writer(cloud.data, "w", 0) as process:
        lines = read_flushes(process, 5)
        process.send_signal(signal.SIGSTOP)
        after_takeover = read_blocks(cloud.data, "w")
        process.send_signal(signal.SIGCONT)
        lines += read_rest(process)
    assert lines[-1] == "fenced"
    flushed = max(int(line) for line in lines[:-1])
    assert prefix_end(after_takeover, 0, flushed, np.zeros(BLOCKS, np.uint64)) is not None
    assert np.array_equal(read_blocks(cloud.data, "w"), after_takeover)
