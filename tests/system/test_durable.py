"""A short run of the built-in multi-node fault test, `ringstack check durable`."""

from __future__ import annotations

import json
import signal
import subprocess

import pytest

from sim.chaos.network import NAMESPACES, PREFIX
from tests.support.running_cloud import BIN

pytestmark = pytest.mark.slow

SHORT_RUN_OPTIONS = (
    "--nodes",
    "3",
    "--objects",
    "60",
    "--hold",
    "2",
    "--rate",
    "40",
    "--replication-timeout",
    "180",
)


@pytest.mark.long
def test_nothing_is_lost_on_three_nodes(tmp_path) -> None:
    """Under load, kill one node, partition one and then kill all at once."""
    result = subprocess.run(
        [
            BIN / "ringstack",
            "check",
            "durable",
            *SHORT_RUN_OPTIONS,
            "--nemesis",
            "kill,partition,kill-all",
            "--json",
        ],
        capture_output=True,
        text=True,
        check=False,
        timeout=900,
        env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "TMPDIR": str(tmp_path), **python_path()},
    )
    if "does not allow" in result.stderr or "need root" in result.stderr:
        pytest.skip(result.stderr.strip())
    assert result.returncode == 0, result.stdout + result.stderr
    report = json.loads(result.stdout)
    assert report["verdict"] == "valid"
    assert [row["trouble"] for row in report["troubles"]][-1] == "all objects at the end"
    assert all(row["history"] == "valid" for row in report["troubles"][:-1])


@pytest.mark.long
def test_terminated_check_cleans_up(tmp_path) -> None:
    """No namespaces, processes or data remain."""
    with subprocess.Popen(
        [BIN / "ringstack", "check", "durable", *SHORT_RUN_OPTIONS],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "TMPDIR": str(tmp_path), **python_path()},
    ) as process:
        assert process.stdout is not None
        first = process.stdout.readline()
        if "does not allow" in first or "need root" in first:
            pytest.skip(first.strip())
        process.terminate()
        assert process.wait(60) == 128 + signal.SIGTERM
    assert list(tmp_path.iterdir()) == []
    assert not list(NAMESPACES.glob(f"{PREFIX}-{process.pid}-*"))


def python_path() -> dict[str, str]:
    import os

    return {"PYTHONPATH": os.environ.get("PYTHONPATH", "")}
