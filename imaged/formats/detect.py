"""Detection of a file's format and comparison with the declared format. Pure.

A file that matches two formats is rejected, because different tools would see different disks in
it. The exceptions are ISO and LUKS images, which may also begin with a boot sector. A file that
matches no format is raw.
"""

from __future__ import annotations

from collections.abc import Generator

from imaged.formats import plain, qcow2, vdi, vhd, vhdx, vmdk
from imaged.formats.finding import SECTOR, Finding, Parser, ReadRequest

HEAD_BYTES = 64 << 10
# Opaque container formats, which are stored unchanged and never converted.
OPAQUE_CONTAINERS = frozenset({"docker", "compressed", "ovf"})
AMAZON_FORMATS = frozenset({"ami", "aki", "ari"})
BARE_RAW = frozenset({"raw", "gpt"})
# Formats that qemu-img converts, mapped from API name to QEMU name.
CONVERTIBLE_FORMATS = {"qcow2": "qcow2", "vmdk": "vmdk", "vhd": "vpc", "vhdx": "vhdx", "vdi": "vdi"}


def detect(size: int) -> Parser:
    """Detect the format of a file of `size` bytes by trying every parser."""
    head = yield ReadRequest(0, HEAD_BYTES)
    findings = [
        finding
        for finding in (
            plain.detect_iso(head, size),
            plain.detect_partition_table(head, size),
            plain.detect_luks(head, size),
            plain.detect_tar(head),
            plain.detect_ploop(head, size),
            plain.detect_qed(head),
        )
        if finding is not None
    ]
    for parser in (yield from _disk_format_parsers(head, size)):
        finding = yield from parser
        findings.append(finding)
    if head[vdi.MAGIC_OFFSET : vdi.MAGIC_OFFSET + 4] == vdi.MAGIC:
        findings.append(vdi.parse(head))
    names = {finding.format for finding in findings}
    if names - {"gpt"} and "gpt" in names and names <= {"gpt", "iso", "luks"}:
        findings = [finding for finding in findings if finding.format != "gpt"]
    if len(findings) > 1:
        format_names = ", ".join(sorted(names))
        return Finding("several", None, (f"it matches several formats: {format_names}",))
    return findings[0] if findings else Finding("raw", size)


def _disk_format_parsers(head: bytes, size: int) -> Generator[ReadRequest, bytes, list[Parser]]:
    parsers: list[Parser] = []
    if head.startswith(qcow2.MAGIC):
        parsers.append(qcow2.parse(head))
    if head.startswith((vmdk.MAGIC, vmdk.OLD_MAGIC)) or vmdk.TEXT_DESCRIPTOR.match(head):
        parsers.append(vmdk.parse(head, size))
    if head.startswith(vhdx.MAGIC):
        parsers.append(vhdx.parse())
    footer = yield ReadRequest(max(0, size - SECTOR), SECTOR)
    if head.startswith(vhd.COOKIE):
        parsers.append(vhd.parse(head))
    elif footer.startswith(vhd.COOKIE):
        parsers.append(vhd.parse(footer))
    return parsers


def rejection_reason(
    disk_format: str | None, container_format: str | None, finding: Finding
) -> str | None:
    """Return the reason to reject uploaded image data, or None if the data is acceptable.

    Data is rejected if `finding` lists safety problems, or if its detected format does not match
    the declared formats. Data in one of the `OPAQUE_CONTAINERS` is always accepted.
    """
    if container_format in OPAQUE_CONTAINERS:
        return None
    if finding.problems:
        return "; ".join(finding.problems)
    if container_format == "ova":
        allowed = frozenset({"ova"})
    elif disk_format in {"raw", "ploop", None}:
        allowed = BARE_RAW | {"tar", "ova"} if disk_format != "ploop" else frozenset({"ploop"})
    elif disk_format in AMAZON_FORMATS:
        allowed = BARE_RAW | {"iso", "tar"}
    else:
        allowed = frozenset({str(disk_format)})
    if finding.format in allowed:
        return None
    return (
        f"Image content does not match disk_format: {disk_format} was declared, "
        f"{finding.format} found"
    )


def boot_source_format(disk_format: str | None, container_format: str | None) -> str | None:
    """Return the format from which an image must be converted to get a bootable raw disk.

    Return "raw" if no conversion is needed, and None if the image cannot be converted.
    """
    if container_format != "bare":
        return None
    if disk_format in {"raw", "iso"}:
        return "raw"
    return disk_format if disk_format in CONVERTIBLE_FORMATS else None
