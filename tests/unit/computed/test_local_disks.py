"""Tests of formatting ephemeral and swap disks, and of CD-ROM mappings."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import pytest

from blockd.operations.filesystems import Filesystem, format_volume
from computed.db import servers
from core.errors import Refused
from ringstack.machine.privileges import find_system_tools
from tests.support import nbd_tools
from tests.support.services.compute_harness import IMAGE, ComputeHarness

MIB = 1 << 20


def add_flavor(harness: ComputeHarness, name: str, ephemeral_gb: int, swap_mb: int) -> None:
    flavor = {"name": name, "id": name, "ram": 64, "vcpus": 1, "disk": 1, "swap": swap_mb}
    harness.admin(
        "POST", "/flavors", {"flavor": flavor | {"OS-FLV-EXT-DATA:ephemeral": ephemeral_gb}}
    )


def local_mapping(guest_format: str, size: int) -> dict[str, Any]:
    kind = {"source_type": "blank", "destination_type": "local"}
    return {**kind, "guest_format": guest_format, "volume_size": size}


def volume_ids(harness: ComputeHarness) -> dict[str, str]:
    return {disk["device"]: disk["volume_id"] for disk in harness.volumes.rows(servers.DISKS)}


def read_first_mib(harness: ComputeHarness, device: str) -> bytes:
    view = harness.run(harness.volumes.engine.view(volume_ids(harness)[device]))
    return bytes(harness.run(view.read(0, MIB)))


def probe(harness: ComputeHarness, device: str) -> tuple[str, str]:
    """Return the type and label that blkid finds on a disk."""
    find_system_tools()
    path = Path(harness.directory, "probe")
    path.write_bytes(read_first_mib(harness, device).ljust(2 * MIB, b"\0"))
    command = ["blkid", "-p", "-o", "export", str(path)]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    values = dict(line.split("=", 1) for line in lines)
    # FAT's root directory lies beyond the first MiB, but its boot sector repeats the label.
    return values["TYPE"], values.get("LABEL") or values.get("LABEL_FATBOOT", "")


def swap_mb(harness: ComputeHarness, device: str) -> int:
    last_page = int.from_bytes(read_first_mib(harness, device)[1028:1032], "little")
    return (last_page + 1) * 4096 // MIB


def test_flavor_disks_are_formatted_and_resize_keeps_ephemeral_data(
    sqlite_harness: ComputeHarness,
) -> None:
    add_flavor(sqlite_harness, "before", 1, 64)
    add_flavor(sqlite_harness, "after", 2, 128)
    server_id = sqlite_harness.boot(flavorRef="before")["id"]
    assert (probe(sqlite_harness, "vdb"), probe(sqlite_harness, "vdc")) == (
        ("ext4", "ephemeral0"),
        ("swap", ""),
    )
    assert swap_mb(sqlite_harness, "vdc") == 64
    ephemeral = read_first_mib(sqlite_harness, "vdb")
    sqlite_harness.act(server_id, "resize", {"flavorRef": "after"})
    assert sqlite_harness.status(server_id) == "VERIFY_RESIZE"
    assert swap_mb(sqlite_harness, "vdc") == 128
    assert read_first_mib(sqlite_harness, "vdb") == ephemeral
    assert len(sqlite_harness.volumes.all_volumes) == 3


def test_mappings_choose_the_format_and_come_before_volumes(sqlite_harness: ComputeHarness) -> None:
    find_system_tools()
    nbd_tools.install("mkfs.vfat")
    add_flavor(sqlite_harness, "e", 2, 64)
    volume = {"source_type": "blank", "destination_type": "volume", "volume_size": 1}
    cdrom = volume | {"device_type": "cdrom"}
    mappings = [
        volume,
        cdrom,
        local_mapping("swap", 32),
        local_mapping("vfat", 1),
        local_mapping("ext2", 1),
    ]
    server_id = sqlite_harness.boot(flavorRef="e", block_device_mapping_v2=mappings)["id"]
    assert probe(sqlite_harness, "vdb") == ("vfat", "ephemeral0")
    assert probe(sqlite_harness, "vdc") == ("ext2", "ephemeral1")
    assert swap_mb(sqlite_harness, "vdd") == 32
    assert read_first_mib(sqlite_harness, "vde") == bytes(MIB)
    fake = next(fake for fake in sqlite_harness.fakes.values() if server_id in fake.machines)
    drives = [disk for disk in fake.machines[server_id].disks.values() if disk.kind == "cdrom"]
    assert [(disk.device, disk.bus) for disk in drives] == [("hda", "ide")]


@pytest.mark.parametrize(
    ("mappings", "message"),
    [
        ([local_mapping("btrfs", 1)], "guest_format btrfs"),
        ([local_mapping("swap", 65)], "larger than"),
        ([local_mapping("swap", 8), local_mapping("swap", 8)], "More than one swap"),
        ([local_mapping("ext4", 1) | {"device_type": "floppy"}], "device_type floppy"),
    ],
)
def test_unsupported_mappings_are_rejected(
    shared_harness: ComputeHarness, mappings: list[dict[str, Any]], message: str
) -> None:
    add_flavor(shared_harness, "e", 1, 64)
    server = {"name": "a", "flavorRef": "e", "imageRef": IMAGE, "networks": "none"}
    body = {"server": server | {"block_device_mapping_v2": mappings}}
    reply = shared_harness.call("POST", "/servers", body)
    assert (reply.status, message in reply.body["badRequest"]["message"]) == (400, True)


def test_a_repeated_job_does_not_format_a_volume_in_use(shared_harness: ComputeHarness) -> None:
    engine = shared_harness.volumes.engine

    async def scenario() -> None:
        await engine.create("used", 16 * MIB)
        await format_volume(engine, "used", 16 * MIB, Filesystem("ext4"))
        disk = await engine.attach("used", "a-guest")
        await disk.write(1024, b"guest data")
        await format_volume(engine, "used", 16 * MIB, Filesystem("ext4"))
        assert await disk.read(1024, 10) == b"guest data"
        with pytest.raises(Refused, match="mkswap failed"):
            await format_volume(engine, "used", 4096, Filesystem("swap"))

    shared_harness.run(scenario())
