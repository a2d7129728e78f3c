"""The metadata service and the config drive serve the same trees as Nova."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest

from computed import tables
from computed.agent.domain_xml import disk_element
from computed.contract import Domain
from computed.db import servers
from core.sql import rows
from tests.support.services.compute_harness import IMAGE, NETWORK, ComputeHarness

USER_DATA = b"#cloud-config\n" + b"# padding\n" * 1000


def get_metadata(harness: ComputeHarness, server_id: str, path: str) -> Any:
    """Return the metadata service's reply to a guest."""
    port = next(port for port in harness.networks.ports.values() if port.device_id == server_id)
    url = f"/metadata/{port.id}/{path}".rstrip("/")
    return harness.call("GET", url, who="service", prefix="/compute")


def domain_of(harness: ComputeHarness, server_id: str) -> Domain:
    fake = next(fake for fake in harness.fakes.values() if server_id in fake.machines)
    return fake.machines[server_id].domain


def config_drive_files(harness: ComputeHarness, server_id: str) -> dict[str, bytes]:
    domain = domain_of(harness, server_id)
    files = {path: base64.b64decode(text) for path, text in domain.config_drive.items()}
    return files | {copy: files[path] for copy, path in domain.config_drive_copies.items()}


@pytest.fixture(scope="module")
def server(shared_harness: ComputeHarness) -> str:
    """Boot a server with local disks, a tagged volume and NIC, and a config drive."""
    flavor = {"name": "e", "id": "e", "ram": 64, "vcpus": 1, "disk": 1, "swap": 64}
    shared_harness.admin("POST", "/flavors", {"flavor": flavor | {"OS-FLV-EXT-DATA:ephemeral": 1}})
    volume = {"source_type": "blank", "destination_type": "volume", "volume_size": 1, "tag": "db"}
    booted = shared_harness.boot(
        flavorRef="e",
        config_drive=True,
        adminPass="first",
        user_data=base64.b64encode(USER_DATA).decode(),
        networks=[{"uuid": NETWORK, "tag": "front"}],
        block_device_mapping_v2=[volume],
    )
    assert booted["status"] == "ACTIVE", booted
    return str(booted["id"])


@pytest.mark.parametrize(
    ("version", "files", "fields"),
    [
        ("2012-08-10", "", ""),
        ("2013-04-04", "password", "random_seed"),
        ("2013-10-17", "password vendor_data.json", "random_seed"),
        ("2015-10-15", "password vendor_data.json network_data.json", "random_seed project_id"),
        (
            "latest",
            "password vendor_data.json network_data.json vendor_data2.json",
            "random_seed project_id devices dedicated_cpus",
        ),
    ],
)
def test_each_openstack_version_has_its_files_and_fields(
    shared_harness: ComputeHarness, server: str, version: str, files: str, fields: str
) -> None:
    expected = {"meta_data.json", "user_data", *files.split()}
    assert (
        set(get_metadata(shared_harness, server, f"openstack/{version}").raw.decode().split())
        == expected
    )
    for name in expected:
        assert get_metadata(shared_harness, server, f"openstack/{version}/{name}").status == 200
    common_fields = {"uuid", "name", "hostname", "launch_index", "availability_zone"}
    document = get_metadata(shared_harness, server, f"openstack/{version}/meta_data.json").body
    assert document.keys() == common_fields | set(fields.split())
    prefix = f"openstack/{version}/"
    on_drive = [
        path for path in config_drive_files(shared_harness, server) if path.startswith(prefix)
    ]
    assert {path.removeprefix(prefix) for path in on_drive} == expected - {"password"}


def test_ec2_tree(shared_harness: ComputeHarness, server: str) -> None:
    def text(path: str) -> str:
        return str(get_metadata(shared_harness, server, path).raw.decode())

    mapping = "latest/meta-data/block-device-mapping"
    assert {name: text(f"{mapping}/{name}") for name in text(mapping).split()} == {
        "ami": "vda",
        "root": "/dev/vda",
        "ephemeral0": "/dev/vdb",
        "swap": "/dev/vdc",
        "ebs0": "/dev/vdd",
    }
    assert text("ec2/latest/meta-data/ami-id") == f"ami-{IMAGE[:8]}"
    assert text("latest/meta-data/security-groups") == "default"
    assert get_metadata(shared_harness, server, "1.0/meta-data/instance-type").status == 404
    assert text("2007-08-29/meta-data/instance-type") == "e"
    for version in ("2009-04-04", "latest"):
        tree = json.loads(
            config_drive_files(shared_harness, server)[f"ec2/{version}/meta-data.json"]
        )
        assert (tree["security-groups"], tree["ami-launch-index"]) == (["default"], 0)
        assert "public-keys" not in tree


def test_device_tags_random_seed_and_vendor_data(
    shared_harness: ComputeHarness, server: str
) -> None:
    first, second = (
        get_metadata(shared_harness, server, "openstack/latest/meta_data.json").body
        for _ in range(2)
    )
    disk, nic = first["devices"]
    assert (disk["tags"], disk["serial"] in shared_harness.volumes.all_volumes) == (["db"], True)
    assert (nic["tags"], nic["vf_trusted"]) == (["front"], False)
    assert len(base64.b64decode(first["random_seed"])) == 512
    assert first["random_seed"] != second["random_seed"]
    assert get_metadata(shared_harness, server, "openstack/latest/vendor_data2.json").body == {
        "static": {}
    }


def test_desired_state_holds_the_user_data_once(
    shared_harness: ComputeHarness, server: str
) -> None:
    assert list(config_drive_files(shared_harness, server).values()).count(USER_DATA) > 10
    sent = domain_of(shared_harness, server).config_drive.values()
    assert [base64.b64decode(text) for text in sent].count(USER_DATA) == 1


def test_admin_password_is_on_the_config_drive_only(sqlite_harness: ComputeHarness) -> None:
    def on_drive() -> str:
        document = config_drive_files(sqlite_harness, server_id)["openstack/latest/meta_data.json"]
        return str(json.loads(document)["admin_pass"])

    def stored(server_id: str) -> Any:
        return sqlite_harness.volumes.transact(lambda db: rows.by_id(db, servers.TABLE, server_id))

    server_id = sqlite_harness.boot(config_drive=True, adminPass="first")["id"]
    assert on_drive() == "first"
    assert (
        "admin_pass"
        not in get_metadata(sqlite_harness, server_id, "openstack/latest/meta_data.json").body
    )
    assert sqlite_harness.act(server_id, "rescue", {}).body["adminPass"] == on_drive() != "first"
    sqlite_harness.act(server_id, "unrescue")
    assert on_drive() == "first"
    sqlite_harness.act(server_id, "rebuild", {"imageRef": IMAGE, "adminPass": "second"})
    assert on_drive() == "second"
    sqlite_harness.act(server_id, "forceDelete")
    assert stored(server_id)["drive_secrets"] is None
    assert stored(sqlite_harness.begin(adminPass="unused"))["drive_secrets"] is None


def test_passwords_are_encrypted_in_the_database(sqlite_harness: ComputeHarness) -> None:
    server_id = sqlite_harness.boot(config_drive=True, adminPass="admin-secret")["id"]
    sqlite_harness.act(server_id, "rescue", {"adminPass": "rescue-secret"})
    for table in tables.metadata.sorted_tables:
        stored = str(sqlite_harness.volumes.rows(table))
        assert "admin-secret" not in stored
        assert "rescue-secret" not in stored


def test_a_server_starts_without_secrets_that_do_not_decrypt(
    sqlite_harness: ComputeHarness,
) -> None:
    victim, thief = (sqlite_harness.boot(config_drive=True)["id"] for _ in range(2))
    encrypted = sqlite_harness.volumes.transact(lambda db: servers.get(db, victim))["drive_secrets"]
    sqlite_harness.act(thief, "os-stop")
    sqlite_harness.volumes.transact(
        lambda db: rows.update(db, servers.TABLE, thief, {"drive_secrets": encrypted})
    )
    sqlite_harness.act(thief, "os-start")
    assert sqlite_harness.status(thief) == "ACTIVE"
    assert "admin_pass" not in json.loads(
        config_drive_files(sqlite_harness, thief)["openstack/latest/meta_data.json"]
    )


def test_an_image_with_a_virtio_cdrom_bus_boots(sqlite_harness: ComputeHarness) -> None:
    image_id = "11111111-0000-4000-8000-0000000000ab"
    sqlite_harness.images.add(image_id, name="guest", properties={"hw_cdrom_bus": "virtio"})
    server_id = sqlite_harness.boot(imageRef=image_id, config_drive=True)["id"]
    assert domain_of(sqlite_harness, server_id).config_drive_bus == "scsi"


def test_disks_from_older_releases_keep_their_serial_number(sqlite_harness: ComputeHarness) -> None:
    def serial() -> Any:
        return disk_element(domain_of(sqlite_harness, server_id).disks[0]).findtext("serial")

    server_id = sqlite_harness.boot()["id"]
    (disk,) = sqlite_harness.volumes.transact(lambda db: servers.get_disks(db, server_id))
    assert serial() == disk["volume_id"]
    sqlite_harness.volumes.transact(
        lambda db: rows.update(db, servers.DISKS, disk["id"], {"serial_chars": 20})
    )
    sqlite_harness.act(server_id, "os-stop")
    sqlite_harness.act(server_id, "os-start")
    assert serial() == disk["volume_id"][:20]
