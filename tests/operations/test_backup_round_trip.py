"""The backup and restore of a real cloud that `make test` runs. It needs no root."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.old_data import contents
from tests.old_data.checks import check_control_plane, check_objects
from tests.old_data.make import populate
from tests.operations.repository_clouds import fill_vault, running_harness, versions_of
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.slow


def test_data_reads_back_after_restoring_all_but_the_devices(tmp_path: Path) -> None:
    """The old credentials read plain and encrypted objects, an image and a volume's snapshot."""
    cloud = RunningCloud(tmp_path / "data")
    archive, key_file = str(tmp_path / "backup.age"), tmp_path / "recovery.key"
    cloud.up("--devices", "6")
    try:
        populate(cloud.env)
        s3 = contents.s3(cloud.env)
        s3.put_object(Bucket="coded", Key="secret", Body=b"secret", ServerSideEncryption="AES256")
        key_file.write_text(cloud.command("backup", "key"))
        cloud.command("backup", "create", "--output", archive)
        cloud.down()
        for path in set(cloud.data.iterdir()) - {cloud.data / "devices"}:
            shutil.rmtree(path) if path.is_dir() else path.unlink()

        cloud.command("backup", "restore", archive, "--key-file", str(key_file))
        cloud.command("up", "--detach")
        assert s3.get_object(Bucket="coded", Key="secret")["Body"].read() == b"secret"
        check_objects(cloud.env)
        check_control_plane(cloud.env)
    finally:
        cloud.command("down", check=False)


def test_repository_restores_a_bucket_and_the_cloud_on_an_empty_machine(tmp_path: Path) -> None:
    with running_harness(tmp_path) as harness:
        original = harness.start("--devices", "6")
        populate(original.env)
        fill_vault(s3 := contents.s3(original.env))
        expected = versions_of(s3, "vault")
        original.command("backup", "create")
        original.command("backup", "restore-bucket", "vault", "copy")
        assert versions_of(s3, "copy") == expected
        original.down()

        restored = harness.machine("restored", initial_devices=1)
        restored.command(*harness.restore)
        assert "backup confirm" in restored.up()
        assert restored.env["AWS_SECRET_ACCESS_KEY"] == original.env["AWS_SECRET_ACCESS_KEY"]
        assert versions_of(contents.s3(restored.env), "vault") == expected
        check_objects(restored.env)
        check_control_plane(restored.env)
