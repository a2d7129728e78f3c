"""Tests of disk format detection on real files and on malicious headers."""

from __future__ import annotations

from pathlib import Path

import pytest

from imaged.formats.detect import boot_source_format, detect, rejection_reason
from imaged.formats.finding import Finding, run
from tests.support.images import disk_images
from tests.unit.imaged.malicious_images import MALICIOUS_IMAGES, MIB


def detect_bytes(data: bytes) -> Finding:
    return run(detect(len(data)), data)


@pytest.mark.parametrize("disk_format", sorted(disk_images.QEMU_FORMATS))
def test_real_files_are_detected(disk_format: str, tmp_path: Path) -> None:
    """Files from qemu-img are accepted, and their virtual size is reported."""
    data = disk_images.converted_image(tmp_path, disk_format)
    finding = detect_bytes(data)
    assert (finding.format, finding.problems) == (disk_format, ())
    assert finding.virtual_size is not None
    # A VHD rounds its size up to whole cylinders.
    assert 0 <= finding.virtual_size - 8 * MIB < MIB
    assert rejection_reason(disk_format, "bare", finding) is None
    assert rejection_reason("raw", "bare", finding) is not None


@pytest.mark.parametrize("option", ["subformat=streamOptimized", "subformat=monolithicSparse"])
def test_self_contained_vmdk_files_are_allowed(option: str, tmp_path: Path) -> None:
    """The test covers both self-contained subformats."""
    finding = detect_bytes(disk_images.converted_image(tmp_path, "vmdk", None, option))
    assert finding == Finding("vmdk", 8 * MIB)


def test_fixed_vhd_is_detected_by_its_footer(tmp_path: Path) -> None:
    """The file starts with the disk's own data."""
    data = disk_images.converted_image(tmp_path, "vhd", None, "subformat=fixed")
    assert detect_bytes(data).format == "vhd"


@pytest.mark.parametrize("name", sorted(MALICIOUS_IMAGES))
def test_malicious_headers_are_rejected(name: str) -> None:
    """The reason names the specific problem."""
    declared, data, reason = MALICIOUS_IMAGES[name]
    refused = rejection_reason(declared, "bare", detect_bytes(data))
    assert refused is not None
    assert reason in refused


@pytest.mark.parametrize(
    ("data", "known"),
    [
        (b"", "raw"),
        (b"x", "raw"),
        (bytes(MIB), "raw"),
        (disk_images.partitioned(), "gpt"),
        (disk_images.iso(), "iso"),
        (
            disk_images.iso()[:446] + disk_images.partitioned()[446:512] + disk_images.iso()[512:],
            "iso",
        ),
        (b"LUKS\xba\xbe\0\2".ljust(MIB, b"\0"), "luks"),
        (disk_images.tar("machine.ovf"), "ova"),
        (disk_images.tar("etc/passwd"), "tar"),
        (b"WithoutFreeSpace".ljust(4096, b"\0"), "ploop"),
    ],
)
def test_formats_that_need_no_tool_are_detected(data: bytes, known: str) -> None:
    """The cases include ISO images, partition tables, archives and encrypted volumes."""
    assert detect_bytes(data).format == known


@pytest.mark.parametrize(
    ("declared", "container", "data", "fits"),
    [
        ("raw", "bare", disk_images.partitioned(), True),
        ("raw", "bare", disk_images.iso(), False),
        ("iso", "bare", disk_images.iso(), True),
        ("iso", "bare", bytes(MIB), False),
        ("qcow2", "bare", bytes(MIB), False),
        ("aki", "aki", b"\x1f\x8bkernel", True),
        ("ami", "ami", disk_images.qcow2(backing=b"/etc/passwd"), False),
        ("ami", "ami", disk_images.qcow2(), False),
        ("vmdk", "ova", disk_images.tar("machine.ovf"), True),
        ("vmdk", "ova", disk_images.tar("../../etc/passwd"), False),
        ("raw", "docker", disk_images.tar("layer"), True),
        ("raw", "bare", disk_images.qcow2(), False),
    ],
)
def test_content_must_match_the_declared_format(
    declared: str, container: str, data: bytes, fits: bool
) -> None:
    """No format is accepted in place of another."""
    assert (rejection_reason(declared, container, detect_bytes(data)) is None) is fits


def test_formats_that_volumes_can_be_created_from() -> None:
    """Raw and ISO are used directly, and five other formats after conversion."""
    assert boot_source_format("raw", "bare") == boot_source_format("iso", "bare") == "raw"
    assert {boot_source_format(kind, "bare") for kind in disk_images.QEMU_FORMATS} == set(
        disk_images.QEMU_FORMATS
    )
    assert boot_source_format("vmdk", "ova") is None
    assert boot_source_format("luks", "bare") is None
