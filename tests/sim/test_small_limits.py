"""The simulation with tiny pages and caches, so that a small cluster behaves like a large one.

With the real limits, repair, rebalancing and the sweeps never request a second page.
"""

from __future__ import annotations

import pytest

from sim.run import SPLITS_FROM, run_seed

LIMITS = {
    "objectd.acceptor.PROMISES_MAX": 16,
    "objectd.generation.PURGED_MAX": 2,
    "objectd.generation.REPLACED_MAX": 20,
    "objectd.index.range_stats.CACHED_MAX": 2,
    "objectd.index.segment_rows.INDEX_BATCH_ROWS": 3,
    "objectd.placement.CACHED_MAX": 2,
    "objectd.rpc.split.READ_BYTES": 100,
    "objectd.rpc.sweep.PAGE_BYTES": 300,
    "objectd.rpc.sweep.SCANNED_MAX": 4,
    "store.cluster.CACHED_MAX": 2,
    "store.rebalance.catchup.RANGES_PAGE": 1,
    "store.rebalance.catchup.ROWS_PAGE": 2,
    "store.repair.blobs.BLOBS_PAGE": 2,
    "store.repair.registers.RANGES_PAGE": 1,
    "store.repair.registers.ROWS_PAGE": 2,
    "store.split.copy.SCAN_NAMES": 2,
    "store.sweep.orphans.BLOBS_PAGE": 3,
    "store.sweep.tombstones.RANGES_PAGE": 1,
}


@pytest.mark.parametrize("count", [2, pytest.param(25, marks=pytest.mark.long)])
@pytest.mark.parametrize("first", [0, SPLITS_FROM])
def test_invariants_hold(first: int, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in LIMITS.items():
        monkeypatch.setattr(name, value)
    outcomes = [run_seed(seed) for seed in range(first, first + count)]
    assert [(outcome.seed, outcome.problem) for outcome in outcomes if outcome.problem] == []
