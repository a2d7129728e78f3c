"""Control plane simulation: invariants hold, runs repeat and mutants are caught.

Histories run in a separate process, which forks for each one; see `sim/plane/run.py`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest

from sim.plane import evacuation_scenarios, migration_scenarios, scenarios
from sim.plane.mutants import MUTANTS
from sim.plane.run import Outcome, Scenario

ROOT = Path(__file__).parents[2]
QUICK_SEEDS = 4
SEEDS = int(os.environ.get("RINGSTACK_PLANE_SEEDS", "250"))  # Takes an hour on one core.
CHUNK = 25

Run = Callable[[Scenario], Outcome]


class Runner:
    """A subprocess that runs scenarios."""

    def __init__(self, nodes: int = 1, hash_seed: str = "0") -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "sim.plane.run", str(nodes)],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

    def __call__(self, scenario: Scenario) -> Outcome:
        process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(msgspec.json.encode(scenario) + b"\n")
        process.stdin.flush()
        return msgspec.json.decode(process.stdout.readline(), type=Outcome)

    def close(self) -> None:
        """Stop the subprocess."""
        self._process.communicate()


@pytest.fixture(scope="module")
def run() -> Iterator[Run]:
    """Provide a runner with one API process and two hosts."""
    runner = Runner()
    yield runner
    runner.close()


@pytest.mark.parametrize("story", sorted(scenarios.STORIES))
def test_regression_scenario_passes(run: Run, story: str) -> None:
    """Each scripted scenario reproduces a past bug and must violate no invariant."""
    assert not run(Scenario(0, story)).wrong


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 2])
def test_servers_are_evacuated_exactly_once(nodes: int) -> None:
    """Run the host failures with one API process, and with two that compete."""
    runner = Runner(nodes)
    try:
        violations = {
            story: runner(Scenario(0, story)).wrong for story in evacuation_scenarios.STORIES
        }
    finally:
        runner.close()
    assert not any(violations.values()), violations


@pytest.mark.long
@pytest.mark.parametrize("story", sorted(migration_scenarios.STORIES))
def test_live_migration_leaves_one_running_copy(run: Run, story: str) -> None:
    assert not run(Scenario(0, story)).wrong


@pytest.mark.parametrize("seed", range(QUICK_SEEDS))
def test_invariants_hold_under_faults(run: Run, seed: int) -> None:
    """Nothing is lost, allocated twice, stuck in a transition or leaked after deletion."""
    assert not run(Scenario(seed)).wrong


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("first", range(QUICK_SEEDS, SEEDS, CHUNK))
def test_invariants_hold_for_many_seeds(first: int, nodes: int) -> None:
    """Run with one API process, and with two that share a database."""
    runner = Runner(nodes)
    try:
        bad = {
            seed: violations
            for seed in range(first, first + CHUNK)
            if (violations := runner(Scenario(seed)).wrong)
        }
    finally:
        runner.close()
    assert not bad


def test_a_seed_gives_the_same_trace_in_every_process(run: Run) -> None:
    """The trace hash depends on the seed alone, not on the process or its hash seed."""
    other = Runner(hash_seed="77")
    try:
        assert other(Scenario(1)).trace_hash == run(Scenario(1)).trace_hash
    finally:
        other.close()


@pytest.mark.parametrize("mutant", sorted(MUTANTS))
def test_mutant_is_caught(run: Run, mutant: str) -> None:
    """Each mutant violates an invariant in a scenario that the correct code passes."""
    assert run(Scenario(0, MUTANTS[mutant].story, frozenset({mutant}))).wrong, mutant
