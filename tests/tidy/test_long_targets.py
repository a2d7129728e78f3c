"""Every long test belongs to exactly one target of `make long`."""

from __future__ import annotations

import pytest

from tests.support import long_runner
from tests.support.long_plugin import LONG_TESTS
from tests.support.long_targets import TARGETS, targets_of
from tests.tidy.source import ROOT


def test_every_long_test_is_in_exactly_one_target(pytestconfig: pytest.Config) -> None:
    """This checks the tests that the current run has collected, which `make test` does for all."""
    targets = {node_id: targets_of(node_id) for node_id in pytestconfig.stash[LONG_TESTS]}
    misplaced = {node_id: names for node_id, names in targets.items() if len(names) != 1}
    assert misplaced == {}, "Edit the table in tests/support/long_targets.py."


def test_files_of_targets_exist() -> None:
    paths = [path for target in TARGETS.values() for path in target.files()]
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_runner_continues_after_a_failure(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(long_runner, "run_pytest", lambda name: name != "heat")
    assert long_runner.main(["heat", "models"]) == 1
    summary = capsys.readouterr().out.partition("== Summary\n")[2]
    outcomes = [line.split()[:2] for line in summary.splitlines()]
    assert outcomes == [["long-heat", "FAILED"], ["long-models", "passed"]]
