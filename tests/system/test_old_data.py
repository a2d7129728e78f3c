"""This release reads earlier releases' objects, volumes, users and signed data."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from cli.cloud.ports import free_port
from tests import old_data
from tests.old_data import contents
from tests.support.running_cloud import RunningCloud

ARCHIVES = sorted(Path(old_data.__file__).parent.glob("*.tar.xz"))


@pytest.mark.parametrize("kept", ARCHIVES, ids=lambda archive: archive.stem.removesuffix(".tar"))
def test_data_of_an_earlier_release_is_intact(kept: Path, tmp_path: Path) -> None:
    """The old credentials read every byte, fsck finds nothing, and new writes succeed."""
    subprocess.run(["tar", "-C", tmp_path, "-xJf", kept], check=True)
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


def check_objects(env: dict[str, str]) -> None:
    store = contents.s3(env)
    for bucket, name, data in contents.objects():
        response = store.get_object(Bucket=bucket, Key=name)
        assert response["Body"].read() == data, name
        assert response["Metadata"] == {"made": "long ago"}
    parts = b"".join(
        contents.body(f"part {n}", contents.PART_BYTES) for n in range(1, contents.PART_COUNT + 1)
    )
    assert store.get_object(Bucket="replicated", Key="parts")["Body"].read() == parts
    listed = store.list_objects_v2(Bucket="replicated")["Contents"]
    assert [entry["Key"] for entry in listed] == sorted(
        [*contents.OBJECT_SIZES["replicated"], "parts"]
    )
    store.put_object(Bucket="replicated", Key="new", Body=b"new")


def check_control_plane(env: dict[str, str]) -> None:
    contents.Api(
        env["OS_AUTH_URL"],
        contents.password_identity(contents.USER, contents.PASSWORD),
        contents.PROJECT,
    )
    admin = contents.admin_client(env)
    image = admin.id_of("/image/v2/images", "images", contents.IMAGE)
    assert admin.call("GET", f"/image/v2/images/{image}/file") == contents.disk_contents()
    snapshot = admin.id_of("/volume/v3/snapshots", "snapshots", contents.SNAPSHOT)
    request = {"name": "again", "size": 1, "snapshot_id": snapshot}
    volume = admin.call("POST", "/volume/v3/volumes", {"volume": request})["volume"]["id"]
    admin.until(f"/volume/v3/volumes/{volume}", "volume", "available")
    action = {"image_name": "back", "disk_format": "raw", "container_format": "bare"}
    path = f"/volume/v3/volumes/{volume}/action"
    upload = admin.call("POST", path, {"os-volume_upload_image": action})["os-volume_upload_image"]
    admin.until(f"/image/v2/images/{upload['image_id']}", "image", "active")
    image_bytes = admin.call("GET", f"/image/v2/images/{upload['image_id']}/file")
    assert image_bytes.startswith(contents.disk_contents())
    assert not image_bytes[len(contents.disk_contents()) :].strip(b"\0")
    admin.id_of("/network/v2.0/networks", "networks", "net")
