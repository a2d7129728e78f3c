"""Workloads of the object store, the image service and block storage."""

from __future__ import annotations

import io
import os
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.lifecycle.tenant import State, Tenant, new_secret
from tests.lifecycle.waiting import until
from tests.lifecycle.workloads.servers import extend_journal
from tests.support import tool_install

IMAGES, VOLUMES = "/image/v2/images", "/volume/v3/volumes"
SNAPSHOTS, BACKUPS, TYPES = "/volume/v3/snapshots", "/volume/v3/backups", "/volume/v3/types"
MIB = 1 << 20
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
# The size and the upload options of each object. boto3 uploads 8 MiB or more in parts.
OBJECTS: dict[str, tuple[int, dict[str, str]]] = {
    "inline": (100, {"ObjectLockLegalHoldStatus": "ON"}),
    "multipart": (9 * MIB, {}),
    "encrypted": (MIB, {"ServerSideEncryption": "AES256"}),
    "customer-key": (MIB, CUSTOMER_KEY),
}
# Each writer has its own connection, so the writers spread over a node's proxies.
WRITERS_PER_NODE = 4


def create_objects(tenant: Tenant) -> State:
    """Create a bucket with versioning and object lock, and one version of each object."""
    state: State = {"bucket": f"{tenant.name}-files", "versions": {}}
    tenant.aws("s3").create_bucket(Bucket=state["bucket"], ObjectLockEnabledForBucket=True)
    _add_versions(tenant.aws("s3"), state)
    return state


def _add_versions(s3: Any, state: State) -> None:
    for key, (size, options) in OBJECTS.items():
        body = new_secret().encode() + os.urandom(size)
        extra = {**options, "Metadata": {"kind": key}, "Tagging": "team=shop"}
        s3.upload_fileobj(io.BytesIO(body), state["bucket"], key, ExtraArgs=extra)
        newest = s3.list_object_versions(Bucket=state["bucket"], Prefix=key)["Versions"][0]
        state["versions"][key, newest["VersionId"]] = body


def verify_objects(tenant: Tenant, state: State) -> None:
    """Add versions, and read all versions through every node. Of racing writers, one wins."""
    bucket, versions = state["bucket"], state["versions"]
    _add_versions(tenant.aws("s3"), state)
    clients = [endpoint.aws("s3", tenant.access_key) for endpoint in tenant.endpoints]
    for s3 in clients:
        listed = s3.list_object_versions(Bucket=bucket, Delimiter="/")["Versions"]
        assert {(version["Key"], version["VersionId"]) for version in listed} == set(versions)
        for (key, version_id), body in versions.items():
            options = CUSTOMER_KEY if key == "customer-key" else {}
            response = s3.get_object(Bucket=bucket, Key=key, VersionId=version_id, **options)
            is_intact = response["Body"].read() == body
            assert (is_intact, response["Metadata"], response["TagCount"]) == (
                True,
                {"kind": key},
                1,
            )
            if key == "inline":
                with pytest.raises(ClientError, match="AccessDenied"):
                    s3.delete_object(Bucket=bucket, Key=key, VersionId=version_id)

    lock = f"locks/{len(versions)}"

    def write_if_absent(s3: Any) -> bytes:
        body = new_secret().encode()
        try:
            s3.put_object(Bucket=bucket, Key=lock, Body=body, IfNoneMatch="*")
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] not in {409, 412}:
                raise
            return b""
        return body

    writers = clients * WRITERS_PER_NODE
    with ThreadPoolExecutor(len(writers)) as pool:
        winners = [body for body in pool.map(write_if_absent, writers) if body]
    assert winners == [tenant.api.call("GET", f"/v1/AUTH_{tenant.project_id}/{bucket}/{lock}")]
    _verify_replica(clients[-1], state, lock)


def _verify_replica(s3: Any, state: State, key: str) -> None:
    """Replicate the keys below `locks/` from the first stage that supports it, and compare one."""
    bucket, replica, enabled = state["bucket"], f"{state['bucket']}-replica", {"Status": "Enabled"}
    if "has_replica" not in state:
        s3.create_bucket(Bucket=replica, ObjectLockEnabledForBucket=True)
        rule = {"Prefix": "locks/", "ExistingObjectReplication": enabled, **enabled}
        rules = [rule | {"Destination": {"Bucket": f"arn:aws:s3:::{replica}"}}]
        try:
            s3.put_bucket_replication(
                Bucket=bucket, ReplicationConfiguration={"Role": "", "Rules": rules}
            )
        except ClientError as error:
            if len(state["versions"]) > 2 * len(OBJECTS) or "NotImplemented" not in str(error):
                raise
            s3.delete_bucket(Bucket=replica)
            return
        state["has_replica"] = True
    until(
        lambda: s3.head_object(Bucket=bucket, Key=key).get("ReplicationStatus") == "COMPLETED",
        "the replica",
    )
    assert (
        len({s3.get_object(Bucket=name, Key=key)["Body"].read() for name in (bucket, replica)}) == 1
    )


def _upload_image(tenant: Tenant) -> tuple[str, bytes]:
    """Upload a qcow2 image, which the service converts in a sandbox. Return its path and data."""
    raw, qcow2 = tenant.directory / "image.raw", tenant.directory / "image.qcow2"
    raw.write_bytes(new_secret().encode().ljust(4096) + os.urandom(MIB))
    tool_install.run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, qcow2)
    fields = {"disk_format": "qcow2", "container_format": "bare", "tags": ["shop"], "min_ram": 64}
    path = f"{IMAGES}/{tenant.create(IMAGES, '', name='data', os_distro='debian', **fields)}"
    data = qcow2.read_bytes()
    tenant.api.call("PUT", f"{path}/file", data, Content_Type="application/octet-stream")
    tenant.api.wait_for(path, "active")
    return path, data


def create_image(tenant: Tenant) -> State:
    """Upload an image."""
    return {"images": [_upload_image(tenant)]}


def verify_image(tenant: Tenant, state: State) -> None:
    """Upload another image, create a volume from it, and download all images."""
    state["images"].append(_upload_image(tenant))
    image_id = state["images"][-1][0].rpartition("/")[2]
    volume_id = tenant.api.create(VOLUMES, "volume", size=1, imageRef=image_id)["id"]
    tenant.api.wait_for(f"{VOLUMES}/{volume_id}", "available")
    tenant.api.delete(f"{VOLUMES}/{volume_id}")
    for path, data in state["images"]:
        assert tenant.api.call("GET", f"{path}/file") == data


def _attach(tenant: Tenant, volume_id: str) -> str:
    """Attach a new volume to the project's server, and return the attachment's path."""
    tenant.api.wait_for(f"{VOLUMES}/{volume_id}", "available")
    attachments = f"{tenant.state_of('compute-api')['path']}/os-volume_attachments"
    tenant.api.create(attachments, "volumeAttachment", volumeId=volume_id)
    tenant.api.wait_for(f"{VOLUMES}/{volume_id}", "in-use")
    return f"{attachments}/{volume_id}"


def _find_disk(volume_id: str) -> str:
    """Return a script that sets `$disk` to a volume's device, once the guest has detected it."""
    search = f"/dev/$(grep -l {volume_id[:20]} /sys/block/vd*/serial | cut -d/ -f4)"
    return f"until disk={search}; test -b $disk; do sleep 1; done"


def create_volume(tenant: Tenant) -> State:
    """Format an encrypted volume in the project's server, and take a snapshot and a backup."""
    type_id = tenant.admin.create(TYPES, "volume_type", name=f"{tenant.name}-encrypted")["id"]
    cipher = {"provider": "luks", "cipher": "aes-xts-plain64", "key_size": 256}
    encryption = f"{TYPES}/{type_id}/encryption"
    tenant.admin.create(encryption, "encryption", control_location="back-end", **cipher)
    labels = {"name": "orders", "description": "Orders", "metadata": {"team": "shop"}}
    volume_id = tenant.create(VOLUMES, "volume", size=1, volume_type=type_id, **labels)
    _attach(tenant, volume_id)
    entry = new_secret()
    tenant.ssh(
        tenant.state_of("compute-api")["address"],
        f"{_find_disk(volume_id)}; mkfs.ext4 -q $disk 16384; mount $disk /mnt;"
        f"echo {entry} >/mnt/journal; umount /mnt",
    )
    snapshot_id = tenant.create(SNAPSHOTS, "snapshot", volume_id=volume_id, force=True, **labels)
    tenant.api.wait_for(f"{SNAPSHOTS}/{snapshot_id}", "available")
    backup_id = tenant.create(BACKUPS, "backup", volume_id=volume_id, force=True, **labels)
    tenant.api.wait_for(f"{BACKUPS}/{backup_id}", "available")
    sources = [{"snapshot_id": snapshot_id}, {"backup_id": backup_id, "volume_type": type_id}]
    return {"id": volume_id, "journal": [entry], "sources": sources}


def verify_volume(tenant: Tenant, state: State) -> None:
    """Extend the volume's file, and read its first state from the snapshot and the backup."""
    address = tenant.state_of("compute-api")["address"]
    tenant.ssh(address, f"{_find_disk(state['id'])}; mount $disk /mnt")
    extend_journal(tenant, address, "/mnt/journal", state["journal"])
    tenant.ssh(address, "umount /mnt")
    for source in state["sources"]:
        copy_id = tenant.api.create(VOLUMES, "volume", size=1, **source)["id"]
        attachment = _attach(tenant, copy_id)
        script = f"{_find_disk(copy_id)}; mount $disk /mnt; cat /mnt/journal; umount /mnt"
        assert tenant.ssh(address, script) == state["journal"][0]
        tenant.api.call("DELETE", attachment)
        tenant.api.wait_for(f"{VOLUMES}/{copy_id}", "available")
        tenant.api.delete(f"{VOLUMES}/{copy_id}")
