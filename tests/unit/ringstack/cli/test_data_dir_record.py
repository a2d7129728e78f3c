"""Tests that `ringstack up` creates no cloud on the mount point of a missing file system."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from core.errors import Conflict
from core.installation import Installation
from ringstack.cli.cloud import data_dir_record
from ringstack.cli.main import main


@pytest.fixture
def mounts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The mount table, in which `my disk` holds a recorded data directory that is now gone."""
    table, data = tmp_path / "mountinfo", tmp_path / "my disk" / "cloud"
    table.write_text(f"1 0 8:1 / / rw\n2 1 8:2 / {tmp_path}/my\\040disk rw\n")
    monkeypatch.setattr(data_dir_record, "MOUNTS", table)
    data.mkdir(parents=True)
    data_dir_record.remember(Installation(data))
    shutil.rmtree(data)
    return table


def test_missing_file_system_stops_up_and_fails_doctor(mounts: Path) -> None:
    mounts.write_text("1 0 8:1 / / rw\n")
    data = mounts.with_name("my disk") / "cloud"
    for command in ("up", "doctor"):
        result = CliRunner().invoke(main, [command, "--data", str(data)])
        assert (result.exit_code, "my disk is not mounted" in result.output) == (1, True)
    assert not data.exists()


def test_deleted_directory_can_be_reused_but_an_empty_one_cannot(mounts: Path) -> None:
    installation = Installation(mounts.with_name("my disk") / "cloud")
    assert data_dir_record.check_not_unmounted(installation)
    installation.data.mkdir()
    with pytest.raises(Conflict, match="pass --new"):
        data_dir_record.check_not_unmounted(installation)
    assert not data_dir_record.check_not_unmounted(Installation(mounts.with_name("other")))
