"""Tests of the replay command and interruption of `ringstack sim`."""

from __future__ import annotations

import multiprocessing
import signal

import pytest

from sim.commands.simulate import replay_command, run_in_pool


def test_replay_command_includes_the_mutants() -> None:
    """A failing seed would pass if replayed without its mutant."""
    assert replay_command(83, frozenset({"no-write-back"})) == (
        "ringstack sim --seed 83 --mutant no-write-back"
    )
    assert replay_command(7, frozenset()) == "ringstack sim --seed 7"


@pytest.mark.slow
def test_interrupted_run_kills_its_workers() -> None:
    """The run waits neither for running seeds nor for queued ones."""
    running = run_in_pool(17, 100, frozenset())
    assert next(running).seed == 17
    workers = multiprocessing.active_children()
    with pytest.raises(KeyboardInterrupt):
        running.throw(KeyboardInterrupt)
    assert {worker.exitcode for worker in workers} == {-signal.SIGKILL}
