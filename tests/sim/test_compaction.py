"""Log compaction and hole punching under all simulated faults.

No data is lost, and no deleted data reappears.
"""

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
    """Lower the limits, so that a small history gives many segments and low free space."""
    monkeypatch.setattr(limits, "SEGMENT_BYTES", 96 * KIB)
    monkeypatch.setattr(compact, "LOW_BYTES", 1 << 40)
    monkeypatch.setattr(compact, "SEAL_BYTES", 16 * KIB)
    monkeypatch.setattr(compact, "DEAD_BYTES_MIN", 512)
    monkeypatch.setattr(hole_punch, "DEAD_BYTES_MIN", 256)
    monkeypatch.setattr(hole_punch, "HOLE_BYTES_MIN", 64)


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_compaction_preserves_invariants_under_faults(first: int) -> None:
    """The checks are the same as for histories without compaction."""
    for seed in range(first, first + CHUNK):
        faults = swarm(random.Random(seed))._replace(compact_every_s=0.15)
        outcome = run_seed(seed, faults=faults)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"
