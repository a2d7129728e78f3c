"""Logs are compacted, and have holes made into them, under all faults of the simulator: nothing is lost, nothing comes back."""

from __future__ import annotations

import random

import pytest

from core import limits
from core.limits import KIB
from objectd.maintenance import compact, hole_punch
from sim.faults import swarm
from sim.run import run_seed

CHUNK = 10
SEEDS = 50


@pytest.fixture(autouse=True)
def _small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    """A history writes a few hundred KiB: each device has many segments all the same, and too little room."""
    monkeypatch.setattr(limits, "SEGMENT_BYTES", 96 * KIB)
    monkeypatch.setattr(compact, "LOW_BYTES", 1 << 40)
    monkeypatch.setattr(compact, "CLOSE_BYTES", 16 * KIB)
    monkeypatch.setattr(compact, "DEAD_BYTES_MIN", 512)
    monkeypatch.setattr(hole_punch, "DEAD_BYTES_MIN", 256)
    monkeypatch.setattr(hole_punch, "HOLE_BYTES_MIN", 64)


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_compaction_keeps_every_promise_under_faults(first: int) -> None:
    """As the histories without it."""
    for seed in range(first, first + CHUNK):
        faults = swarm(random.Random(seed))._replace(compact_every_s=0.15)
        outcome = run_seed(seed, faults=faults)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"
