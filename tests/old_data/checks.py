"""Checks that read back the data that `tests.old_data.make.populate` has stored."""

from __future__ import annotations

from tests.old_data import contents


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
