"""Hardware reports, root device hints and task lines."""

from __future__ import annotations

from typing import Any

import pytest

from core.errors import Refused
from ringstack.services.baremetal import ramdisk_protocol as protocol
from ringstack.services.baremetal.ramdisk_protocol import GIB

REPORT = f"""cpu\t8\tx86_64\t2400.0\tXeon\tfpu vmx
memory\t8000000000\t8192
system\tAcme\tR1\t\t
firmware\tAcme\t1.0\t01/01/2024
boot\tuefi\t52:54:00:00:00:01
disk\t/dev/sda\t{100 * GIB}\t1\tBig Disk\tATA\tS1\t0x5000c50015ea71ad0123\t0:0:0:0\t
disk\t/dev/sdb\t{2 * GIB}\t0\tBoot Stick\tATA\tS2\t\t1:0:0:0\t
disk\t/dev/nvme0n1\t{20 * GIB}\t0\tFast Disk\t\tS3\teui.01\t\t
interface\teth0\t52:54:00:00:00:01\t10.0.0.5\t1\t-1\t0x8086\t0x10d3\te1000e
""".encode()
INVENTORY = protocol.parse_inventory(REPORT)


@pytest.mark.parametrize(
    ("hints", "name"),
    [
        (None, "nvme0n1"),
        ({"size": 100}, "sda"),
        ({"size": "<= 10"}, "sdb"),
        ({"rotational": False, "size": "= 3"}, "nvme0n1"),
        ({"model": "<in> stick"}, "sdb"),
        ({"serial": "<or> S9 <or> S3"}, "nvme0n1"),
        ({"name": "s!= /dev/sda"}, "sdb"),
        ({"wwn": "0x5000c50015ea71ad", "wwn_vendor_extension": "0x0123"}, "sda"),
    ],
)
def test_root_device_hints(hints: dict[str, Any] | None, name: str) -> None:
    assert protocol.root_disk(INVENTORY, hints)["name"] == f"/dev/{name}"


@pytest.mark.parametrize(
    ("hints", "reason"),
    [
        ({"serial": "S2"}, "larger than the disk"),
        ({"serial": "S9"}, "No suitable device"),
        ({"colour": "red"}, "Valid root device hints"),
        ({"size": ">= big"}, "not numeric"),
    ],
)
def test_impossible_deployment_is_refused(hints: dict[str, Any], reason: str) -> None:
    with pytest.raises(Refused, match=reason):
        protocol.deploy_task(INVENTORY, hints, 2 * GIB, None, 1)


@pytest.mark.parametrize(
    "report",
    [
        b"",
        b"\xff" * 100,
        REPORT * 2,
        REPORT.replace(b"/dev/sda", b"/dev/sda;reboot"),
        REPORT.replace(str(2 * GIB).encode(), "²".encode()),
        REPORT + REPORT.splitlines(keepends=True)[-1] * protocol.DEVICES_MAX,
    ],
    ids=range(6),
)
def test_bad_report_is_refused(report: bytes) -> None:
    with pytest.raises(Refused):
        protocol.parse_inventory(report)


def test_error_reason_is_bounded_and_printable() -> None:
    error = protocol.parse_result(b"erase error \x1b\0" + b"x" * 10_000).error
    assert error == "x" * protocol.REASON_MAX


def test_command_line_rejects_extra_arguments() -> None:
    with pytest.raises(Refused):
        protocol.kernel_command_line("http://10.0.0.1/t init=/bin/sh", "52:54:00:00:00:01")


@pytest.mark.parametrize("hints", [None, {"size": 100}])
@pytest.mark.parametrize("serials", [("S1", "S2"), ("S2", "S1")])
def test_root_disk_does_not_depend_on_device_names(
    hints: dict[str, Any] | None, serials: tuple[str, str]
) -> None:
    disks = [
        INVENTORY["disks"][0] | {"name": name, "serial": serial}
        for name, serial in zip(("/dev/sda", "/dev/sdb"), serials, strict=True)
    ]
    assert protocol.root_disk({"disks": disks}, hints)["serial"] == "S1"
