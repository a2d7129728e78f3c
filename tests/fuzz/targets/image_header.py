"""Image format detection. An input lists the extents of a sparse file."""

from __future__ import annotations

import re
import struct

from imaged.formats import plain, qcow2, vdi, vhd, vhdx, vmdk
from imaged.formats.detect import detect, rejection_reason
from imaged.formats.finding import READ_BYTES_MAX, VIRTUAL_BYTES_MAX, Finding
from tests.support.images import disk_images

SEPARATOR = b"\xfe@"  # Precedes an extent's offset (3 bytes) and contents.
FILE_BYTES = 256 << 10
READS_MAX = 8
# QEMU searches these bytes for a parent, wherever the header locates the descriptor.
QEMU_DESCRIPTOR = slice(512, 21 * 512)


def seeds() -> list[bytes]:
    items = struct.pack("<16sI12x16sI12x", vhdx.FILE_PARAMETERS, 96, vhdx.DISK_SIZE, 104)
    stream = disk_images.vmdk(disk_images.DESCRIPTOR, gd_offset=vmdk.GD_AT_END)
    files = [
        {0: disk_images.qcow2(extension=(qcow2.DATA_FILE_NAME + 1, b"name"))},
        {0: disk_images.vmdk(disk_images.DESCRIPTOR), 20_000: b'parentFileNameHint="/etc/shadow"'},
        {0: stream, FILE_BYTES - 1024: stream[:512]},
        {0: disk_images.vhd_footer(vhd.DYNAMIC, offset=512), 512: vhd.DYNAMIC_COOKIE},
        {FILE_BYTES - 512: disk_images.vhd_footer(vhd.FIXED)},
        {
            0: vhdx.MAGIC,
            4096: struct.pack("<8s2xH20x64sQQ", b"metadata", 2, items, 1, 1 << 30),
            vhdx.REGION_TABLE: struct.pack("<4s4xI4x16sQ", b"regi", 1, vhdx.METADATA_REGION, 4096),
        },
        {vdi.MAGIC_OFFSET: vdi.MAGIC + struct.pack("<III", vdi.VERSION, 0, 1), 368: b"\0\0\1"},
        {0: disk_images.iso(FILE_BYTES)},
        {0: disk_images.partitioned(512), 512: plain.GPT_MAGIC},
        {0: disk_images.tar("disk.ovf")},
        {0: plain.LUKS_MAGIC + b"\0\2"},
        {0: plain.PLOOP_MAGICS[0]},
    ]
    return [encode(parts) for parts in files]


def encode(parts: dict[int, bytes]) -> bytes:
    """Return the input for a file that has these contents by offset."""
    return b"\0" + b"".join(
        SEPARATOR + (offset + extent.start()).to_bytes(3) + extent[0]
        for offset, contents in parts.items()
        for extent in re.finditer(rb"(?:[^\0]\0{0,48})+", contents)
    )


def check(mode: int, data: bytes) -> bool:
    image = bytearray(FILE_BYTES)
    for extent in data.split(SEPARATOR):
        offset, contents = int.from_bytes(extent[:3]) % FILE_BYTES, extent[3:]
        image[offset : offset + len(contents)] = contents
    if mode:
        del image[(mode - 1) ** 2 :]
    finding = _detect(image)
    assert 0 <= (finding.virtual_size or 0) <= VIRTUAL_BYTES_MAX
    if image.startswith((qcow2.MAGIC, vmdk.MAGIC, vhdx.MAGIC, vhd.COOKIE, plain.QED_MAGIC)):
        assert rejection_reason("raw", "bare", finding), "a structured image passes as raw"
    if rejection_reason(finding.format, "bare", finding):
        return False
    if finding.format == "qcow2":
        assert not any(image[8:16]), "the image has a backing file"
        assert image[7] == 2 or not image[79] & qcow2.EXTERNAL_DATA
    if finding.format == "vmdk":
        assert b"parentFileNameHint" not in image[QEMU_DESCRIPTOR].partition(b"\0")[0]
    return finding.format != "raw"


def _detect(image: bytearray) -> Finding:
    parser = detect(len(image))
    offset, length = next(parser)
    for _ in range(READS_MAX):
        assert 0 <= offset < 1 << 63
        assert 0 < length <= READ_BYTES_MAX
        try:
            offset, length = parser.send(bytes(image[offset : offset + length]))
        except StopIteration as end:
            finding: Finding = end.value
            return finding
    raise AssertionError("the parser keeps reading")
