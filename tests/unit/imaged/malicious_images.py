"""Disk images that the image service must reject."""

from __future__ import annotations

from tests.support.images import disk_images

MIB = disk_images.MIB
MALICIOUS_IMAGES = {
    "qcow2 with a backing file": (
        "qcow2",
        disk_images.qcow2(backing=b"/etc/passwd"),
        "backing file",
    ),
    "qcow2 with a json backing file": (
        "qcow2",
        disk_images.qcow2(backing=b'json:{"driver":"file","filename":"/etc/passwd"}'),
        "backing file",
    ),
    "old qcow2 with a backing file": (
        "qcow2",
        disk_images.qcow2(version=2, backing=b"/x"),
        "backing file",
    ),
    "qcow2 with external data": ("qcow2", disk_images.qcow2(features=4), "external data file"),
    "qcow2 that names external data": (
        "qcow2",
        disk_images.qcow2(extension=(0x44415441, b"/etc/passwd")),
        "external data file",
    ),
    "qcow2 of the future": ("qcow2", disk_images.qcow2(features=1 << 40), "unknown features"),
    "qcow2 of absurd size": ("qcow2", disk_images.qcow2(virtual_size=1 << 62), "out of range"),
    "qcow 1": ("qcow2", disk_images.qcow2(version=1), "version 1"),
    "flat VMDK": (
        "vmdk",
        disk_images.vmdk(
            disk_images.DESCRIPTOR.replace("monolithicSparse", "monolithicFlat").replace(
                "SPARSE", "FLAT"
            )
        ),
        "not allowed",
    ),
    "VMDK whose extent is a path": (
        "vmdk",
        disk_images.vmdk(disk_images.DESCRIPTOR.replace("disk.vmdk", "/etc/passwd")),
        "extents",
    ),
    "VMDK with a flat extent": (
        "vmdk",
        disk_images.vmdk(disk_images.DESCRIPTOR + 'RW 2048 FLAT "/etc/passwd" 0\n'),
        "extents",
    ),
    "VMDK with a parent": (
        "vmdk",
        disk_images.vmdk(disk_images.DESCRIPTOR.replace("ffffffff", "00000001")),
        "parent",
    ),
    "VMDK without a disk in its header": (
        "vmdk",
        disk_images.vmdk(disk_images.DESCRIPTOR, sectors=0),
        "no disk",
    ),
    "VMDK whose footer is another's": (
        "vmdk",
        disk_images.vmdk(disk_images.DESCRIPTOR, gd_offset=(1 << 64) - 1),
        "footer",
    ),
    "bare descriptor": (
        "vmdk",
        disk_images.DESCRIPTOR.replace("SPARSE", "FLAT").encode().ljust(4096),
        "other files",
    ),
    "differencing VHD": (
        "vhd",
        disk_images.vhd_footer(4) + bytes(MIB) + disk_images.vhd_footer(4),
        "differencing",
    ),
    "VHD with a parent locator": (
        "vhd",
        disk_images.vhd_footer(3, offset=512)
        + b"cxsparse".ljust(576, b"\0")
        + b"W2ku".ljust(448, b"\0")
        + disk_images.vhd_footer(3, offset=512),
        "parent",
    ),
    "VHDX without tables": ("vhdx", b"vhdxfile".ljust(512 << 10, b"\0"), "missing"),
    "VDI of another machine": ("vdi", bytes(64) + b"\x7f\x10\xda\xbe" + bytes(1024), "version"),
    "QED": ("raw", b"QED\0".ljust(4096, b"\0"), "QED"),
    "two formats at once": (
        "qcow2",
        disk_images.qcow2()[:-512] + disk_images.vhd_footer(2),
        "several formats",
    ),
}
