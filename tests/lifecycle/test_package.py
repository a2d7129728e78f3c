"""The life cycle of a cloud from the Debian package, which `make smoke` runs."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lifecycle.life_cycle import run_life_cycle
from tests.lifecycle.node import PackageNode


@pytest.mark.long
def test_workloads_survive_every_stage(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run_life_cycle(PackageNode, tmp_path, capsys, is_thorough=False)
