"""Generator of data directory fixtures for upgrade tests.

Run `python -m tests.old_data.make tests/old_data/NAME.tar.xz` on the release whose data is to be
kept, before any change to the on-disk format.

Files that can be rebuilt from the others are omitted.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

from tests.old_data import contents

COMMAND = (sys.executable, "-m", "ringstack.cli.main")
DERIVED_FILES = ("index", "logs", "audit", "run", "lock", "*.hint")


def populate(env: dict[str, str]) -> None:
    """Create one example of every kind of stored data."""
    store = contents.s3(env)
    store.create_bucket(Bucket="replicated")
    admin = contents.admin_client(env)
    coded = urllib.request.Request(
        f"{env['ST_AUTH'].removesuffix('/auth/v1.0')}/v1/{get_account_name(env)}/coded",
        headers={"X-Auth-Token": admin._token, "X-Storage-Policy": "erasure-4-2"},
        method="PUT",
    )
    urllib.request.urlopen(coded).close()
    for bucket, name, data in contents.objects():
        store.put_object(Bucket=bucket, Key=name, Body=data, Metadata={"made": "long ago"})
    upload = store.create_multipart_upload(Bucket="replicated", Key="parts")["UploadId"]
    upload_args = {"Bucket": "replicated", "Key": "parts", "UploadId": upload}
    parts = []
    for number in range(1, contents.PART_COUNT + 1):
        data = contents.body(f"part {number}", contents.PART_BYTES)
        tag = store.upload_part(**upload_args, PartNumber=number, Body=data)["ETag"]
        parts.append({"PartNumber": number, "ETag": tag})
    store.complete_multipart_upload(**upload_args, MultipartUpload={"Parts": parts})
    store.put_object(Bucket="replicated", Key="deleted", Body=b"x")
    store.delete_object(Bucket="replicated", Key="deleted")
    populate_control_plane(admin)


def populate_control_plane(admin: contents.Api) -> None:
    """Create a user, an image, a volume with a snapshot, and a network."""
    user = {"name": contents.USER, "password": contents.PASSWORD}
    user_id = admin.call("POST", "/identity/v3/users", {"user": user})["user"]["id"]
    project = admin.id_of("/identity/v3/projects", "projects", contents.PROJECT)
    role = admin.id_of("/identity/v3/roles", "roles", "member")
    admin.call("PUT", f"/identity/v3/projects/{project}/users/{user_id}/roles/{role}")
    image_fields = {"name": contents.IMAGE, "disk_format": "raw", "container_format": "bare"}
    image = admin.call("POST", "/image/v2/images", image_fields)["id"]
    admin.call("PUT", f"/image/v2/images/{image}/file", contents.disk_contents())
    request = {"name": contents.VOLUME, "size": 1, "imageRef": image}
    volume = admin.call("POST", "/volume/v3/volumes", {"volume": request})["volume"]["id"]
    admin.until(f"/volume/v3/volumes/{volume}", "volume", "available")
    request = {"name": contents.SNAPSHOT, "volume_id": volume}
    snapshot = admin.call("POST", "/volume/v3/snapshots", {"snapshot": request})["snapshot"]["id"]
    admin.until(f"/volume/v3/snapshots/{snapshot}", "snapshot", "available")
    admin.call("POST", "/network/v2.0/networks", {"network": {"name": "net"}})


def get_account_name(env: dict[str, str]) -> str:
    """Return the administrator's account name, from Swift's v1 authentication."""
    headers = {"X-Auth-User": env["ST_USER"], "X-Auth-Key": env["ST_KEY"]}
    request = urllib.request.Request(env["ST_AUTH"], headers=headers)
    with urllib.request.urlopen(request) as response:
        return str(response.headers["X-Storage-Url"]).rpartition("/")[2]


def main() -> None:
    """Start a cloud, fill it, stop it and archive its data directory."""
    target = Path(sys.argv[1]).absolute()
    with tempfile.TemporaryDirectory() as directory:
        data = str(Path(directory) / "data")

        def ringstack(*arguments: str) -> str:
            command = [*COMMAND, *arguments, "--data", data]
            return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

        ports = ("--object-port", "0", "--api-port", "0")
        ringstack(
            "up", "--detach", "--devices", "6", "--name", "old", "--without", "compute", *ports
        )
        try:
            populate(json.loads(ringstack("env", "--format", "json")))
        finally:
            ringstack("down")
        excludes = [f"--exclude={name}" for name in DERIVED_FILES]
        subprocess.run(["tar", "-C", directory, "-cJf", target, *excludes, "data"], check=True)


if __name__ == "__main__":
    main()
