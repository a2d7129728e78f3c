"""What `ringstack sim` tells a person to type, and how it ends."""

from __future__ import annotations

import multiprocessing
import signal

import pytest

from cli.testing.sim import outcomes, replay_command


def test_a_replay_leaves_out_the_same_rules() -> None:
    """Without its mutant a seed that failed would pass."""
    assert replay_command(83, frozenset({"no-write-back"})) == (
        "ringstack sim --seed 83 --mutant no-write-back"
    )
    assert replay_command(7, frozenset()) == "ringstack sim --seed 7"


@pytest.mark.slow
def test_an_interrupted_run_waits_for_no_seed() -> None:
    """Neither for those that are being run nor for those that were handed out."""
    running = outcomes(17, 100, frozenset())
    assert next(running).seed == 17
    workers = multiprocessing.active_children()
    with pytest.raises(KeyboardInterrupt):
        running.throw(KeyboardInterrupt)
    assert {worker.exitcode for worker in workers} == {-signal.SIGKILL}
