"""Volumes survive a crash at any point, and the harness detects mutants."""

from __future__ import annotations

import logging

import pytest

from sim.block.crash import MUTANTS, SMALL_TUNING, check, record
from sim.block.workload import CLONE_HEAVY_STEPS


@pytest.fixture(autouse=True)
def quiet() -> None:
    logging.getLogger("ringstack.volume").setLevel(logging.ERROR)


@pytest.mark.parametrize("seed", [1, 3])
def test_a_crash_leaves_a_prefix_of_the_writes(seed: int) -> None:
    """This covers volumes, snapshots, clones and multi-volume snapshots.

    Any subset of the in-flight writes may have been applied.
    """
    report = check(seed, points=40)
    assert report.wrong == []
    assert report.tried >= 40
    assert report.crashes > report.tried


@pytest.mark.parametrize("seed", [3, 26])
def test_parent_data_is_kept_while_clones_read_it(seed: int) -> None:
    """Clones and their parents are created, flattened, reverted and deleted."""
    workload, _ = record(seed, 250, SMALL_TUNING, CLONE_HEAVY_STEPS)
    assert workload.violations == []


@pytest.mark.parametrize("mutant", MUTANTS)
def test_each_mutant_is_detected(mutant: str) -> None:
    """The mutants acknowledge a flush before its commit or delete objects too early.

    Another omits the END entry at a takeover.
    """
    assert check(1, points=300, broken=frozenset({mutant}), enough=1).wrong


def test_same_seed_gives_same_history() -> None:
    first, second = check(5, points=3, steps=60), check(5, points=3, steps=60)
    assert (first.points, first.steps, first.crashes) == (
        second.points,
        second.steps,
        second.crashes,
    )
