"""The life cycle of a cloud that root runs from a clone, with the slow extra steps."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lifecycle.life_cycle import run_life_cycle
from tests.lifecycle.node import SourceNode


@pytest.mark.long
def test_workloads_survive_every_stage(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run_life_cycle(SourceNode, tmp_path, capsys, is_thorough=True)
