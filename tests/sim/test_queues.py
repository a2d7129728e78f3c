"""Queue simulation: the guarantees hold, runs repeat and mutants are detected."""

from __future__ import annotations

import os

import pytest

from sim.queue.mutants import MUTANTS
from sim.queue.run import run_seed

SEEDS = int(os.environ.get("RINGSTACK_QUEUE_SEEDS", "1000"))
CHUNK = 50
MUTANT_SEEDS_MAX = 400
QUICK_MUTANTS = ("ignore-lost-append", "unlogged-receive", "newest-first")


def problem_of(seed: int, *mutants: str) -> str:
    return run_seed(seed, frozenset(mutants)).problem


@pytest.mark.parametrize("seed", [1, 2])
def test_guarantees_hold(seed: int) -> None:
    assert not problem_of(seed)


def test_a_seed_repeats() -> None:
    first, second = (run_seed(0, frozenset()) for _ in range(2))
    assert (first, first.problem) == (second, "")


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_guarantees_hold_for_many_seeds(first: int) -> None:
    problems = {seed: problem_of(seed) for seed in range(first, first + CHUNK)}
    assert not {seed: problem for seed, problem in problems.items() if problem}


@pytest.mark.parametrize(
    "name",
    [pytest.param(n, marks=() if n in QUICK_MUTANTS else pytest.mark.long) for n in MUTANTS],
)
def test_mutant_violates_its_guarantee(name: str) -> None:
    violation = f"{MUTANTS[name].guarantee}:"
    assert any(violation in problem_of(seed, name) for seed in range(MUTANT_SEEDS_MAX))
