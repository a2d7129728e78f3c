"""Every exception handler of the storage packages runs in a simulation or a fault test."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.sim.recovery_coverage import RUNS, measure, report, unexecuted_handlers

SOURCE = """try:
    write()
except Full:
    wait()
except Corrupt:  # Not covered: it needs a real disk.
    repair()
except OSError:  # Not covered:
    stop()
"""


def test_unexecuted_handler_is_reported_unless_it_states_a_reason() -> None:
    assert list(unexecuted_handlers(SOURCE, {6, 8})) == [7]


@pytest.mark.long
def test_every_handler_runs_and_unexecuted_lines_stay_within_limits(tmp_path: Path) -> None:
    measure(tmp_path, *RUNS)
    assert report(tmp_path) == []
