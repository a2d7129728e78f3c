"""Data plane simulation: invariants hold, runs repeat and mutants are caught."""

from __future__ import annotations

import logging
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import pytest

from sim.faults import no_faults
from sim.mutants import MUTANTS
from sim.run import SPLITS_FROM, VERSIONS_EVERY, run_seed

CHUNK = 5
SEEDS = 200
QUICK_SEEDS = 5
REGRESSION_SEEDS = [
    (int(line.split()[0]), "--full-repair" in line)
    for line in (Path(__file__).parent / "seeds.txt").read_text().splitlines()
    if line and not line.startswith("#")
]


@pytest.mark.parametrize(
    "first",
    [
        pytest.param(first, marks=[pytest.mark.long] if first >= QUICK_SEEDS else [])
        for first in range(0, SEEDS, CHUNK)
    ],
)
def test_invariants_hold_under_faults(first: int) -> None:
    """Each seed must pass all of the simulator's checks; see `sim/run.py`."""
    for seed in range(first, first + CHUNK):
        outcome = run_seed(seed)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"


@pytest.mark.parametrize(
    "count", [3, pytest.param(100, marks=pytest.mark.long)], ids=["few", "many"]
)
def test_no_object_version_is_lost_or_resurrected(count: int) -> None:
    """These seeds enable versioning on a container while it is being written to."""
    for seed in range(VERSIONS_EVERY - 1, count * VERSIONS_EVERY, VERSIONS_EVERY):
        outcome = run_seed(seed)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"


@pytest.mark.parametrize(
    "seeds",
    [(7, 14, 31, 95, 150), pytest.param(range(200), marks=pytest.mark.long)],
    ids=["few", "many"],
)
def test_moving_objects_between_policies_is_invisible_to_clients(seeds: Iterable[int]) -> None:
    """The moves must also neither lose nor leak any blob."""
    for seed in seeds:
        outcome = run_seed(seed, moving=True)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"


@pytest.mark.parametrize(
    "count", [2, pytest.param(200, marks=pytest.mark.long)], ids=["few", "many"]
)
def test_splits_and_merges_are_invisible_to_clients(
    count: int, caplog: pytest.LogCaptureFixture
) -> None:
    """Most of these seeds split and merge their containers' shards while clients use them."""
    with caplog.at_level(logging.INFO, "ringstack.split"):
        outcomes = [run_seed(seed) for seed in range(SPLITS_FROM, SPLITS_FROM + count)]
    changes = Counter(message.split()[0] for message in caplog.messages)
    assert min(changes["split"], changes["merged"]) >= count
    assert [(outcome.seed, outcome.problem) for outcome in outcomes if outcome.problem] == []
    assert any(line.endswith(" shards") for line in outcomes[0].log)


@pytest.mark.parametrize(("seed", "full_repair"), REGRESSION_SEEDS)
def test_previously_failing_seed_passes(seed: int, full_repair: bool) -> None:
    """Every seed that ever exposed a bug is kept as a regression test."""
    assert run_seed(seed, full_repair=full_repair).problem == ""


def test_every_operation_completes_without_faults() -> None:
    outcome = run_seed(1, faults=no_faults())
    assert not outcome.problem
    assert outcome.answered == outcome.operations


def test_a_seed_gives_the_same_trace_in_every_process() -> None:
    """The trace hash depends on the seed alone, not on the process or its hash seed."""
    script = "from sim.run import run_seed; print(run_seed(42).trace_hash)"
    traces = {
        subprocess.run(
            [sys.executable, "-c", script],
            env={"PYTHONHASHSEED": hash_seed},
            cwd=Path(__file__).parents[2],
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "2", "77")
    }
    assert traces == {run_seed(42).trace_hash + "\n"}
    assert run_seed(43).trace_hash + "\n" not in traces


# The seed that last caught each mutant that seed 0 misses. Simulator changes can invalidate these,
# and the search then restarts from seed 0.
CAUGHT_BY = {
    "cache-is-evidence": 138,
    "damage-is-torn": 5,
    "digest-ignores-versions": 3,
    "index-trusted": 5,
    "locks-by-own-clock": 399,
    "no-catch-up": 5,
    "no-doubt": 5,
    "repair-forgets-unfinished": 1,
    "repair-trusts-old-cursor": 1,
    "series-not-kept": 12,
    "skip-sync": 6,
    "split-no-final-copy": 200,
    "tombstone-early": 8,
    "unconfirmed-refusal": 3,
    "versions-unfenced": 79,
    "write-quorum-1": 1,
}


# Mutants that are detected only after a long timeout.
SLOW = {
    "digest-ignores-versions",
    "hand-off-votes",
    "no-catch-up",
    "repair-forgets-unfinished",
    "repair-trusts-old-cursor",
    "skip-sync",
    "tombstone-early",
}


@pytest.mark.parametrize(
    "mutant",
    [
        pytest.param(mutant, marks=[pytest.mark.long] if mutant in SLOW else [])
        for mutant in sorted(MUTANTS)
    ],
)
def test_mutant_is_caught(mutant: str) -> None:
    """Each mutant violates an invariant on some seed that the correct code passes."""
    broken = frozenset({mutant})
    seeds = (CAUGHT_BY.get(mutant, 0), *range(2 * SEEDS))
    assert any(run_seed(seed, broken).problem for seed in seeds), mutant
