"""This release reads earlier releases' objects, volumes, users and signed data."""

from __future__ import annotations

import json
import lzma
import subprocess
from pathlib import Path

import pytest

from ringstack.machine.ports import free_port
from tests import old_data
from tests.old_data.checks import check_control_plane, check_objects
from tests.support.running_cloud import RunningCloud

ARCHIVES = sorted(Path(old_data.__file__).parent.glob("*.tar.xz"))


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.stem.removesuffix(".tar"))
def test_data_of_an_earlier_release_is_intact(archive: Path, tmp_path: Path) -> None:
    """The old credentials read every byte, fsck finds nothing, and new writes succeed."""
    tar = lzma.decompress(archive.read_bytes())
    subprocess.run(["tar", "-C", tmp_path, "-x"], input=tar, check=True)
    settings = tmp_path / "data" / "config.json"
    config = json.loads(settings.read_text())
    ports = {name: free_port("127.0.0.1") for name in ("object_port", "api_port")}
    settings.write_text(json.dumps(config | ports))
    cloud = RunningCloud(tmp_path / "data")
    cloud.command("up", "--detach")
    try:
        cloud.env = json.loads(cloud.command("env", "--format", "json"))
        check_objects(cloud.env)
        check_control_plane(cloud.env)
        report = json.loads(cloud.command("fsck", "--deep", "--json"))
        assert report["findings"] == []
    finally:
        cloud.end()
