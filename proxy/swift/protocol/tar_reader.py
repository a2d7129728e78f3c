"""Streaming reader for tar archives (plain, gzip or bzip2).

It buffers one chunk of input, and the current extended header.

It supports POSIX ustar, pax and GNU long names. Only regular files are returned. Sparse files are
rejected, and all other entries are skipped. A truncated or corrupt archive raises
Refused("BadArchive").

The extended attributes `user.mime_type` and `user.meta.*` are read from pax headers, as written by
GNU tar and libarchive.
"""

from __future__ import annotations

import bz2
import tarfile
import zlib
from collections.abc import AsyncIterator
from typing import NamedTuple, Protocol

from core.cooperative_yield import yield_to_others
from core.errors import Refused

BLOCK = 512
OUT_BYTES_MAX = 256 * 1024  # Maximum output of one decompression call.
HEADER_BYTES_MAX = 1 << 20  # Maximum size of a pax header or a long name.
FILES = frozenset({tarfile.REGTYPE, tarfile.AREGTYPE, tarfile.CONTTYPE})
XATTR_PREFIXES = ("SCHILY.xattr.user.", "LIBARCHIVE.xattr.user.")


class Entry(NamedTuple):
    """Regular file in an archive.

    `attributes` holds its extended attributes in the `user.` namespace.
    """

    name: str
    size: int
    attributes: dict[str, str]


def bad_archive(reason: str) -> Refused:
    """Return the error for an archive that cannot be read any further."""
    return Refused("BadArchive", f"Invalid Tar File: {reason}")


class _Inflater(Protocol):
    @property
    def eof(self) -> bool: ...

    @property
    def unused_data(self) -> bytes: ...
    def pull(self, data: bytes) -> bytes: ...
    @property
    def needs_input(self) -> bool: ...


class _Gzip:
    def __init__(self) -> None:
        self._inflate = zlib.decompressobj(wbits=31)

    @property
    def eof(self) -> bool:
        return self._inflate.eof

    @property
    def unused_data(self) -> bytes:
        return self._inflate.unused_data

    def pull(self, data: bytes) -> bytes:
        return self._inflate.decompress(self._inflate.unconsumed_tail + data, OUT_BYTES_MAX)

    @property
    def needs_input(self) -> bool:
        return not self._inflate.unconsumed_tail


class _Bzip2:
    def __init__(self) -> None:
        self._inflate = bz2.BZ2Decompressor()

    @property
    def eof(self) -> bool:
        return self._inflate.eof

    @property
    def unused_data(self) -> bytes:
        return self._inflate.unused_data

    def pull(self, data: bytes) -> bytes:
        return self._inflate.decompress(data, OUT_BYTES_MAX)

    @property
    def needs_input(self) -> bool:
        return self._inflate.needs_input


INFLATERS = {"tar": None, "tar.gz": _Gzip, "tar.bz2": _Bzip2}


async def decompress(body: AsyncIterator[bytes], archive_format: str) -> AsyncIterator[bytes]:
    """Yield the decompressed bytes of an archive.

    `archive_format` is tar, tar.gz or tar.bz2. Concatenated streams are supported, because parallel
    compressors write them.

    Raises:
        Refused: "BadArchive" if the compressed data is corrupt or truncated.
    """
    inflater_class = INFLATERS[archive_format]
    if inflater_class is None:
        async for chunk in body:
            yield chunk
        return
    inflater: _Inflater = inflater_class()
    async for chunk in body:
        data = chunk
        try:
            while True:
                if inflater.eof:
                    # A gzip stream may be padded with zeros.
                    data = (inflater.unused_data + data).lstrip(b"\0")
                    if not data:
                        break
                    inflater = inflater_class()
                await yield_to_others()  # A few input bytes can expand to gigabytes.
                yield inflater.pull(data)
                data = b""
                if inflater.needs_input and not inflater.eof:
                    break
        except (zlib.error, OSError, EOFError, ValueError) as error:
            raise bad_archive(str(error)) from None
    if not inflater.eof:
        raise bad_archive("the compressed stream is truncated")


class TarReader:
    """Sequential reader of tar entries.

    Each entry's body is read or skipped before the next entry.
    """

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks = chunks
        self._buffer = b""
        self._left = 0  # Unread bytes of the current entry's body.
        self._padding = 0

    async def next(self) -> Entry | None:
        """Return the next regular file, or None at the end of the archive."""
        long_name = ""
        pax: dict[str, str] = {}
        while True:
            await self._skip_body()
            block = await self._read_exactly(BLOCK, at_end=True)
            if not block.strip(b"\0"):
                return None
            try:
                info = tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
            except tarfile.HeaderError as error:
                raise bad_archive(str(error)) from None
            size = info.size
            if info.type in {tarfile.XHDTYPE, tarfile.SOLARIS_XHDTYPE}:
                pax = _pax_records(await self._header_body(size))
            elif info.type == tarfile.GNUTYPE_LONGNAME:
                long_name = _text((await self._header_body(size)).rstrip(b"\0"))
            elif info.type == tarfile.GNUTYPE_SPARSE or _is_sparse(pax):
                raise bad_archive("the archive contains sparse files; create it without --sparse")
            elif info.type in FILES:
                size = _size(pax.get("size"), size)
                self._begin(size)
                name = pax.get("path") or long_name or info.name
                return Entry(name, size, _user_attributes(pax))
            else:
                self._begin(size)
                if info.type not in {tarfile.GNUTYPE_LONGLINK, tarfile.XGLTYPE}:
                    long_name, pax = "", {}

    async def body(self) -> AsyncIterator[bytes]:
        """Yield the unread bytes of the current entry."""
        while self._left:
            chunk = await self._read_some(self._left)
            self._left -= len(chunk)
            yield chunk

    async def _skip_body(self) -> None:
        left = self._left + self._padding
        self._left = self._padding = 0
        while left:
            left -= len(await self._read_some(left))

    def _begin(self, size: int) -> None:
        if size < 0:
            raise bad_archive("a negative size")
        self._left = size
        self._padding = -size % BLOCK

    async def _header_body(self, size: int) -> bytes:
        if not 0 <= size <= HEADER_BYTES_MAX:
            raise bad_archive("an extended header is too large")
        data = await self._read_exactly(size)
        await self._read_exactly(-size % BLOCK)
        return data

    async def _read_some(self, size_max: int) -> bytes:
        """Read 1 to `size_max` bytes, or raise Refused at the end of the input."""
        while not self._buffer:
            chunk = await anext(self._chunks, None)
            if chunk is None:
                raise bad_archive("unexpected end of data")
            self._buffer = chunk
        chunk, self._buffer = self._buffer[:size_max], self._buffer[size_max:]
        return chunk

    async def _read_exactly(self, size: int, *, at_end: bool = False) -> bytes:
        """Read exactly `size` bytes.

        With `at_end`, return zeros if the archive ends cleanly here.
        """
        parts: list[bytes] = []
        left = size
        while left:
            if at_end and left == size and not self._buffer:
                chunk = await anext(self._chunks, None)
                if chunk is None:
                    return bytes(size)
                self._buffer = chunk
                continue
            parts.append(await self._read_some(left))
            left -= len(parts[-1])
        return b"".join(parts)


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def _size(text: str | None, default: int) -> int:
    if text is None:
        return default
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise bad_archive("invalid size in an extended header")
    return int(text)


def _pax_records(data: bytes) -> dict[str, str]:
    """Parse the `<length> <key>=<value>` lines of a pax header (POSIX.1-2001)."""
    records: dict[str, str] = {}
    position = 0
    while position < len(data):
        space = data.find(b" ", position, position + 20)
        digits = data[position:space] if space > 0 else b""
        if not digits.isdigit():
            raise bad_archive("invalid extended header")
        end = position + int(digits)
        key, equals, value = data[space + 1 : end - 1].partition(b"=")
        if not equals or end > len(data) or end <= position:
            raise bad_archive("invalid extended header")
        records[_text(key)] = _text(value)
        position = end
    return records


def _is_sparse(pax: dict[str, str]) -> bool:
    """Return True if the pax header describes a sparse file.

    Its body starts with a map of the holes, and its name is a placeholder (GNU tar, "PAX Format").
    """
    return any(key.startswith("GNU.sparse.") for key in pax)


def _user_attributes(pax: dict[str, str]) -> dict[str, str]:
    attributes: dict[str, str] = {}
    for key, value in pax.items():
        for prefix in XATTR_PREFIXES:
            if key.startswith(prefix):
                attributes[key[len(prefix) :]] = value
    return attributes
