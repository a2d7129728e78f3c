"""Detection of formats that are recognised from their first bytes alone. Pure.

These are ISO 9660 (ECMA-119), GPT and MBR, LUKS 1 and 2, tar (including OVA) and the Parallels
image used by ploop.
"""

from __future__ import annotations

from imaged.formats.finding import SECTOR, VIRTUAL_BYTES_MAX, Finding, read_uint

ISO_OFFSETS = (32_769, 34_817, 36_865)
ISO_MAGIC = b"CD001"
ISO_VOLUME = 32_768
GPT_MAGIC = b"EFI PART"
LUKS_MAGIC = b"LUKS\xba\xbe"
TAR_MAGIC = b"ustar"
PLOOP_MAGICS = (b"WithoutFreeSpace", b"WithouFreSpacExt")
QED_MAGIC = b"QED\0"
OVF_SUFFIX = b".ovf"


def detect_iso(head: bytes, size: int) -> Finding | None:
    """Detect an ISO 9660 disc image."""
    if not any(head[offset : offset + 5] == ISO_MAGIC for offset in ISO_OFFSETS):
        return None
    blocks = read_uint(head, ISO_VOLUME + 80, 4, little=True)
    block_bytes = read_uint(head, ISO_VOLUME + 128, 2, little=True)
    declared_bytes = blocks * block_bytes
    return Finding("iso", declared_bytes if 0 < declared_bytes <= VIRTUAL_BYTES_MAX else size)


def detect_partition_table(head: bytes, size: int) -> Finding | None:
    """Detect a disk with a GUID partition table or a master boot record."""
    if head[SECTOR : SECTOR + 8] == GPT_MAGIC:
        return Finding("gpt", size)
    if head[510:512] != b"\x55\xaa":
        return None
    entries = [head[offset : offset + 16] for offset in range(446, 510, 16)]
    if all(entry[0] in {0x00, 0x80} for entry in entries) and any(entry[4] for entry in entries):
        return Finding("gpt", size)
    return None


def detect_luks(head: bytes, size: int) -> Finding | None:
    """Detect a LUKS encrypted volume."""
    if not head.startswith(LUKS_MAGIC):
        return None
    version = read_uint(head, 6, 2)
    problems = () if version in {1, 2} else (f"LUKS version {version} is not supported",)
    return Finding("luks", size, problems)


def detect_tar(head: bytes) -> Finding | None:
    """Detect a tar archive.

    It is an `ova` if its first member is an OVF descriptor, as the OVF specification requires.
    """
    if head[257:262] != TAR_MAGIC:
        return None
    name = head[:100].partition(b"\0")[0].lower()
    return Finding("ova" if name.endswith(OVF_SUFFIX) else "tar")


def detect_ploop(head: bytes, size: int) -> Finding | None:
    """Detect a Parallels expanding image."""
    return Finding("ploop", size) if head.startswith(PLOOP_MAGICS) else None


def detect_qed(head: bytes) -> Finding | None:
    """Detect and reject QEMU's obsolete QED format, which can have a backing file."""
    return Finding("qed", None, ("QED images are not allowed",)) if head[:4] == QED_MAGIC else None
