"""The simulated cluster keeps every promise under faults, repeatably, and the checkers can see."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest

from sim.faults import quiet
from sim.mutants import MUTANTS
from sim.run import VERSIONS_EVERY, run_seed

CHUNK = 5
SEEDS = 200
SEEDS_EACH_TIME = 5
FAILED_ONCE = [
    int(line.split()[0])
    for line in (Path(__file__).parent / "seeds.txt").read_text().splitlines()
    if line and not line.startswith("#")
]


@pytest.mark.parametrize(
    "first",
    [
        pytest.param(first, marks=[pytest.mark.long] if first >= SEEDS_EACH_TIME else [])
        for first in range(0, SEEDS, CHUNK)
    ],
)
def test_every_promise_holds_under_faults(first: int) -> None:
    """Linear, durable, whole, listing, deleted, converged and alive, for each seed of the chunk."""
    for seed in range(first, first + CHUNK):
        outcome = run_seed(seed)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"


@pytest.mark.parametrize(
    "count", [3, pytest.param(100, marks=pytest.mark.long)], ids=["few", "many"]
)
def test_no_version_is_lost_or_comes_back(count: int) -> None:
    """In the seeds in which a container begins to keep versions while it is written to."""
    for seed in range(VERSIONS_EVERY - 1, count * VERSIONS_EVERY, VERSIONS_EVERY):
        outcome = run_seed(seed)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"


@pytest.mark.parametrize(
    "seeds", [(7, 31, 95), pytest.param(range(200), marks=pytest.mark.long)], ids=["few", "many"]
)
def test_nobody_notices_that_objects_move_to_other_policies(seeds: Iterable[int]) -> None:
    """And no blob is lost or left by it."""
    for seed in seeds:
        outcome = run_seed(seed, moving=True)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"


@pytest.mark.long
def test_seeds_that_failed_once_hold_now() -> None:
    """Every seed that ever found a fault is run for ever."""
    for seed in FAILED_ONCE:
        outcome = run_seed(seed)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"


def test_without_faults_every_operation_is_answered() -> None:
    """A quiet cluster answers everything: no operation is left open."""
    outcome = run_seed(1, faults=quiet())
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


# Where a mistake that the first seed does not show was last seen; a change of the simulator moves it, then it is looked for from
# the first seed on.
CAUGHT_BY = {
    "accept-below-promise": 12,
    "cache-is-evidence": 138,
    "damage-is-torn": 5,
    "digest-ignores-versions": 3,
    "index-trusted": 5,
    "locks-by-own-clock": 39,
    "no-catch-up": 1,
    "no-doubt": 5,
    "series-not-kept": 13,
    "skip-sync": 6,
    "tombstone-early": 6,
    "unconfirmed-refusal": 3,
    "versions-unfenced": 39,
}


# whose verdict comes only after a long time without an answer
SLOW = {
    "digest-ignores-versions",
    "hand-off-votes",
    "no-catch-up",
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
def test_a_rule_left_out_is_caught(mutant: str) -> None:
    """Each mutant breaks a promise within the seeds that the correct code passes."""
    broken = frozenset({mutant})
    seeds = (CAUGHT_BY.get(mutant, 0), *range(SEEDS))
    assert any(run_seed(seed, broken).problem for seed in seeds), mutant
