"""The benchmark modules that run as `python -m bench.NAME` still work, at a tiny scale."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from bench import cluster_model, compute


def test_compute_benchmark_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(compute, "ROUNDS", 2)
    monkeypatch.setattr(compute, "LIST_ROUNDS", 2)
    asyncio.run(compute.measure(tmp_path, 2, 4))
    assert "list of 1,000: p50" in capsys.readouterr().out


def test_cluster_model_runs(capsys: pytest.CaptureFixture[str]) -> None:
    cluster_model.main(["--nodes", "5", "--part-power", "8"])
    assert "busy pass: tally rows" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        "bench.bucket_scale --checkpoints 500,2000 --fsck-at 2000 --delete",
        "bench.metering --servers 20 --hosts 2 --seconds 1 --rounds 1",
        "bench.repair --mib 8 --registers 2000",
        "bench.ring --part-power 8",
    ],
)
def test_benchmark_modules_run(command: str) -> None:
    arguments = [sys.executable, "-m", *command.split()]
    result = subprocess.run(arguments, capture_output=True, text=True, timeout=600, check=False)
    assert (result.returncode, bool(result.stdout)) == (0, True), result.stderr
