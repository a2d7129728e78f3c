"""Tests of the faults that fault tests inject into real processes."""

from __future__ import annotations

import errno
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from core.fault_injection import FAULTS_FILE, FaultConfig, Faults, FaultyDisk


def write_faults(path: Path, **disks: FaultyDisk) -> Faults:
    path.write_bytes(msgspec.json.encode(FaultConfig(300.0, disks)))
    return Faults(str(path))


def test_disk_fault_is_matched_by_path_prefix(tmp_path: Path) -> None:
    """Other disks are unaffected."""
    faults = write_faults(tmp_path / "f", **{"/srv/d1/": FaultyDisk(full=True)})
    with pytest.raises(OSError, match="fault test") as caught:
        faults.inject("/srv/d1/log/1.seg", writing=True)
    assert caught.value.errno == errno.ENOSPC
    faults.inject("/srv/d1/log/1.seg", writing=False)
    faults.inject("/srv/d2/log/1.seg", writing=True)
    assert faults.clock_skew_us() == 300_000_000


def test_broken_disk_also_fails_reads(tmp_path: Path) -> None:
    """The error is EIO."""
    faults = write_faults(tmp_path / "f", **{"/srv": FaultyDisk(broken=True)})
    with pytest.raises(OSError, match="fault test") as caught:
        faults.inject("/srv/d1", writing=False)
    assert caught.value.errno == errno.EIO


@pytest.mark.parametrize("text", [None, b"", b"{", b'{"clock_skew_s": "x"}'])
def test_unreadable_fault_file_injects_nothing(tmp_path: Path, text: bytes | None) -> None:
    """A partly configured test must not break anything."""
    if text is not None:
        (tmp_path / "f").write_bytes(text)
    faults = Faults(str(tmp_path / "f"))
    assert faults.clock_skew_us() == 0
    assert faults.disk("/srv") is None


@pytest.mark.parametrize("skew_s", [0.0, 300.0, -300.0])
def test_process_reads_its_faults_from_the_environment(tmp_path: Path, skew_s: float) -> None:
    """Without the environment variable, no faults are injected."""
    path = tmp_path / "faults"
    path.write_bytes(msgspec.json.encode(FaultConfig(skew_s)))
    code = (
        "import time; from core.real import RealEnv;"
        "print(round(RealEnv().wall_us() / 1e6 - time.time()))"
    )
    environment = {FAULTS_FILE: str(path)} if skew_s else {}
    result = subprocess.run(
        [sys.executable, "-c", code],
        env={"PYTHONPATH": ":".join(sys.path), **environment},
        capture_output=True,
        text=True,
        check=True,
    )
    assert float(result.stdout) == skew_s
