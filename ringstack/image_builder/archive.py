"""Reproducible initramfs archives in the cpio `newc` format, owned by root. Pure.

The format is defined in the kernel's Documentation/driver-api/early-userspace/buffer-format.rst.
"""

from __future__ import annotations

import stat
from collections.abc import Iterable
from typing import NamedTuple

MAGIC = "070701"
TRAILER_NAME = "TRAILER!!!"
ALIGN = 4


class Entry(NamedTuple):
    """An archive entry: a file, a directory or a symbolic link.

    `data` holds the file contents or the link target, and is empty for a directory.
    """

    name: str
    mode: int
    data: bytes = b""


def directory(name: str) -> Entry:
    """Return an entry for a directory with mode 0755."""
    return Entry(name, stat.S_IFDIR | 0o755)


def program(name: str, data: bytes) -> Entry:
    """Return an entry for an executable file."""
    return Entry(name, stat.S_IFREG | 0o755, data)


def text(name: str, contents: str) -> Entry:
    """Return an entry for a text file."""
    return Entry(name, stat.S_IFREG | 0o644, contents.encode())


def link(name: str, target: str) -> Entry:
    """Return an entry for a symbolic link."""
    return Entry(name, stat.S_IFLNK | 0o777, target.encode())


def archive(entries: Iterable[Entry]) -> bytes:
    """Serialize entries into a cpio `newc` archive. Directories must precede their contents."""
    pieces = [_pack_entry(number, entry) for number, entry in enumerate(entries, 1)]
    return b"".join([*pieces, _pack_entry(0, Entry(TRAILER_NAME, 0))])


def _pack_entry(number: int, entry: Entry) -> bytes:
    name = entry.name.encode() + b"\0"
    fields = (number, entry.mode, 0, 0, 1, 0, len(entry.data), 0, 0, 0, 0, len(name), 0)
    head = MAGIC.encode() + b"".join(f"{field:08x}".encode() for field in fields) + name
    return _pad(head) + _pad(entry.data)


def _pad(data: bytes) -> bytes:
    return data + bytes(-len(data) % ALIGN)
