"""The warning about devices that share a file system."""

from __future__ import annotations

from pathlib import Path

from ringstack.apid.operate.shared_disks import describe_shared_disks, shared_disk_warning
from tests.unit.ringstack.noded.cluster import create_primary


def test_default_devices_share_a_file_system(tmp_path: Path) -> None:
    installation = create_primary(tmp_path / "cloud")
    for name in ("d0", "d1", "d2"):
        (installation.devices / name).mkdir(parents=True)
    assert "one disk failure loses all data" in shared_disk_warning(installation)


def test_only_devices_that_share_a_file_system_are_named() -> None:
    assert describe_shared_disks({"d0": 1, "d1": 2, "d2": 3}, 3) is None
    assert describe_shared_disks({"d0": 1}, 4) is None
    assert "Devices d0, d2 share" in describe_shared_disks({"d0": 1, "d1": 2, "d2": 1}, 3)
    assert "only one device" in describe_shared_disks({"d0": 1}, 1)
