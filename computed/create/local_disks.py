"""Ephemeral and swap disks: their file systems and their names in the metadata. Pure.

The `filesystem` column of such a disk holds `type`, `label` and `size_mb` (MiB; 0 for the whole
disk). It is NULL for all other disks, and for local disks from releases that did not format them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from computed.errors import invalid_mapping
from computed.guest import image_properties
from computed.tables.server import DiskRow
from computed.tables.server_json import DiskFilesystem

SWAP = "swap"
FORMATS = ("ext2", "ext3", "ext4", "vfat", "xfs", SWAP)


def filesystem(guest_format: str, size_mb: int = 0) -> DiskFilesystem:
    """Return the `filesystem` column of an ephemeral or swap disk: its type, label and size.

    `guest_format` is the file system type. If it is empty, `assign_labels` later sets the default
    type.

    Raises:
        Refused: The format is not in FORMATS.
    """
    if guest_format and guest_format not in FORMATS:
        raise invalid_mapping(
            f"guest_format {guest_format[:80]} is not supported. Use one of {', '.join(FORMATS)}."
        )
    return {"type": guest_format, "label": "", "size_mb": size_mb}


def is_local(disk: DiskRow) -> bool:
    """Return True for an ephemeral or swap disk."""
    return bool(disk["hidden"] and disk["source"] == "blank")


def is_swap(disk: DiskRow) -> bool:
    """Return True for a swap disk."""
    kind = disk["filesystem"]["type"] if disk["filesystem"] else disk["source_id"]
    return is_local(disk) and kind == SWAP


def ephemeral_disks(disks: Iterable[DiskRow]) -> dict[str, DiskRow]:
    """Return the ephemeral disks by their names: `ephemeral0`, `ephemeral1` and so on."""
    ephemeral = (disk for disk in disks if is_local(disk) and not is_swap(disk))
    return {f"ephemeral{index}": disk for index, disk in enumerate(ephemeral)}


def assign_labels(disks: Iterable[DiskRow], properties: Mapping[str, str]) -> None:
    """Label the file system of each new ephemeral disk with the disk's name.

    A disk without a requested format gets vfat for a Windows image, and otherwise ext4.
    """
    default = "vfat" if image_properties.is_windows(properties) else "ext4"
    for name, disk in ephemeral_disks(disks).items():
        if disk["filesystem"] and not disk["volume_id"]:
            kind = disk["filesystem"]["type"] or default
            disk["filesystem"] = {**disk["filesystem"], "type": kind, "label": name}


def device_order(disk: DiskRow) -> tuple[int, bool, int]:
    """Return a sort key for Nova's device order: root, ephemeral disks, swap, volumes."""
    rank = 0 if disk["boot_index"] == 0 else 2 if is_swap(disk) else 1 if is_local(disk) else 3
    return rank, disk["boot_index"] < 0, disk["boot_index"]
