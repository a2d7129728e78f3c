"""A Debian image with the packaged cloud-init and QEMU guest agent, booted in a real cloud."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from typing import Any

import pytest

from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from ringstack.machine.privileges import find_system_tools
from tests.support import tool_install
from tests.support.images import debian_image
from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import RunningCloud
from tests.system.debian_guests import DISK_GB, SWAP_MB, TIMEOUT_S, Cloud, Guest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore::PendingDeprecationWarning", "ignore::DeprecationWarning"),
]
USER_DATA = b"#cloud-config\nruncmd: ['echo from-user-data > /var/tmp/user-data']\n"


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    find_system_tools()
    with tool_install.install_lock():
        compute_prerequisites.install()
        guest_image.install_tools()
    debian_image.image()
    directory = tmp_path_factory.mktemp("debian")
    running = RunningCloud(directory / "data")
    running.up(guests=True)
    try:
        yield Cloud(running, directory)
    finally:
        running.end()


@pytest.fixture(scope="module")
def neighbour(cloud: Cloud) -> Iterator[Guest]:
    """The minimal guest, which resolves names and mounts snapshots for the tests."""
    image_id = cloud.api.image.find_image("guest").id
    flavor_id = cloud.api.compute.find_flavor("tiny").id
    guest = Guest(cloud, "neighbour", "root", image_id=image_id, flavor_id=flavor_id)
    yield guest
    guest.delete()


@pytest.fixture(scope="module", params=["metadata-service", "config-drive"])
def source(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def debian(cloud: Cloud, source: str) -> Iterator[Guest]:
    """An image-backed server without a config drive, then a volume-backed server with one."""
    attributes: dict[str, Any] = {"image_id": cloud.image.id}
    if source == "config-drive":
        root = {"source_type": "image", "destination_type": "volume", "uuid": cloud.image.id}
        root |= {"boot_index": 0, "volume_size": DISK_GB, "delete_on_termination": True}
        attributes = {"block_device_mapping": [root], "config_drive": True}
    attributes |= {"flavor_id": cloud.flavor.id, "user_data": base64.b64encode(USER_DATA).decode()}
    guest = Guest(cloud, "Web 1", "debian", **attributes)
    try:
        guest.wait_for_cloud_init()
        yield guest
    finally:
        guest.delete()


def test_cloud_init_applies_key_user_data_and_host_name(
    cloud: Cloud, debian: Guest, source: str
) -> None:
    expected = "ConfigDrive" if source == "config-drive" else "OpenStack"
    assert expected in debian.wait_for_cloud_init()
    assert cloud.key.with_suffix(".pub").read_text().strip() in debian.run("cat .ssh/auth*")
    assert debian.run("cat /var/tmp/user-data") == "from-user-data"
    assert debian.run("hostname") == "web-1"
    assert debian.run("sudo cat /sys/class/dmi/id/product_uuid") == debian.server.id


def test_root_grows_and_local_disks_are_in_use(debian: Guest) -> None:
    root_bytes = int(debian.run("findmnt --bytes -no SIZE /"))
    assert root_bytes > 0.9 * (DISK_GB << 30)
    assert debian.run("findmnt -no SOURCE,LABEL /mnt").split() == ["/dev/vdb", "ephemeral0"]
    device, _, size_kib, *_ = debian.run("tail -n +2 /proc/swaps").split()
    assert (device, round(int(size_kib) / 1024)) == ("/dev/vdc", SWAP_MB)


def test_config_drive_is_a_cdrom_if_requested(debian: Guest, source: str) -> None:
    drive = debian.try_run("sudo blkid -L config-2").stdout.strip()
    assert drive == ("/dev/sr0" if source == "config-drive" else "")


def test_servers_resolve_each_other(debian: Guest, neighbour: Guest) -> None:
    # Debian's systemd-networkd ignores the DHCP search domain, so it needs the full name.
    assert debian.run("getent ahostsv4 neighbour.openstacklocal").split()[0] == neighbour.fixed_ip
    assert debian.fixed_ip in neighbour.run("nslookup -type=a web-1").split()


def test_snapshot_has_unsynced_data_and_the_guest_thaws(
    cloud: Cloud, debian: Guest, neighbour: Guest
) -> None:
    until(lambda: debian.try_run("pidof qemu-ga").returncode == 0, "guest agent", TIMEOUT_S)
    # With periodic writeback off, only the freeze can bring the file's contents to the disk.
    debian.run("sudo sysctl vm.dirty_writeback_centisecs=0 && sync")
    debian.run("echo only-in-the-page-cache > /var/tmp/unsynced")
    image_id = cloud.api.compute.create_server_image(debian.server, "saved").id
    cloud.wait_for_image(image_id)
    # The host's lease would thaw the guest later, so the timeout must be shorter than the lease.
    debian.run("timeout 60 sh -c 'echo overwritten > /var/tmp/unsynced && sync'")

    volume = cloud.api.block_storage.create_volume(size=DISK_GB, image_id=image_id)
    cloud.wait_for_volume(volume.id, "available")
    partition = f"{neighbour.attach(volume.id)}1"
    until(lambda: neighbour.try_run(f"test -e {partition}").returncode == 0, partition, TIMEOUT_S)
    # `noload` skips the journal: a frozen file system does not need recovery.
    read = f"mount -t ext4 -o ro,noload {partition} /mnt && cat /mnt/var/tmp/unsynced; umount /mnt"
    assert neighbour.run(read) == "only-in-the-page-cache"


def test_volume_keeps_its_device_name_across_a_hard_reboot(cloud: Cloud, debian: Guest) -> None:
    volume = cloud.api.create_volume(1, wait=True)
    assert debian.attach(volume.id) == debian.device_of(volume.id) == "/dev/vdd"
    boot_id = "cat /proc/sys/kernel/random/boot_id"
    first_boot = debian.run(f"sync && {boot_id}")
    cloud.api.compute.reboot_server(debian.server, "HARD")
    until(
        lambda: debian.try_run(boot_id).stdout.strip() not in {"", first_boot}, "reboot", TIMEOUT_S
    )
    assert debian.device_of(volume.id) == "/dev/vdd"
