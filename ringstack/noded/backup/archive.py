"""The archive format: a gzipped tar file, encrypted with age (docs/reference/formats/backup.md).

The public half of the recovery key is enough to encrypt an age file, so age alone does not prove
the origin of an archive. The first member is therefore a manifest with the SHA-256 of every file.
The second is an HMAC of the manifest, keyed with the secret half. Extraction verifies the HMAC
before it writes any file.
"""

from __future__ import annotations

import contextlib
import errno
import gzip
import hashlib
import hmac
import io
import os
import shutil
import tarfile
import tempfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import msgspec
import pyrage

from core.data_format import DATA_FORMAT
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt, Refused, Unavailable

ARCHIVE_FORMAT = 1
MANIFEST, SIGNATURE = "manifest.json", "manifest.hmac"
MANIFEST_BYTES_MAX = 64 << 20
SIGNATURE_CONTEXT = b"ringstack backup manifest\x00"
# The members of an archive: the data directory, the database, and the TLS files from elsewhere.
DATA, DATABASE, CERTIFICATE, CERTIFICATE_KEY = "data", "database.sqlite", "tls.crt", "tls.key"
# `tarfile` raises ValueError for malformed extended headers.
_FORMAT_ERRORS = (tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError, ValueError)
_PATH_ERRNOS = frozenset({errno.EEXIST, errno.ENOTDIR, errno.ENAMETOOLONG})


class FileEntry(msgspec.Struct, frozen=True):
    """The size, permission bits and hexadecimal SHA-256 of an archived file."""

    size_bytes: int
    mode: int
    sha256: str


class _Formats(msgspec.Struct):
    archive_format: int
    data_format: int


class Manifest(msgspec.Struct, frozen=True):
    """The description of an archive.

    Attributes:
        installation: The ID of the cloud.
        database: "sqlite" or "postgresql", or empty if the archive has no database.
        files: The archived files by relative path.
        data_format: The newest data format of the release that created the archive.
    """

    installation: str
    node: str
    created_us: int
    database: str
    files: dict[str, FileEntry] = {}
    archive_format: int = ARCHIVE_FORMAT
    data_format: int = DATA_FORMAT


def describe_files(directory: Path) -> dict[str, FileEntry]:
    """Return the manifest entries of all files below a directory."""
    paths = sorted(path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)): _describe(path) for path in paths}


def _describe(path: Path) -> FileEntry:
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    return FileEntry(status.st_size, status.st_mode & 0o777, digest)


def sign(document: bytes, key: str) -> bytes:
    """Return the hexadecimal HMAC of an encoded manifest under a recovery key."""
    return hmac.new(key.encode(), SIGNATURE_CONTEXT + document, "sha256").hexdigest().encode()


def pack(directory: Path, manifest: Manifest, key: str, target: Path) -> None:
    """Write an archive of the manifest's files, which are in `directory`, to a new file."""
    document = msgspec.json.format(msgspec.json.encode(manifest))
    recipient = pyrage.x25519.Identity.from_str(key).to_public()

    def header(name: str, size_bytes: int) -> tarfile.TarInfo:
        member = tarfile.TarInfo(name)
        member.size, member.mode, member.mtime = size_bytes, 0o600, manifest.created_us // 10**6
        return member

    with tempfile.TemporaryFile(dir=target.parent) as plaintext:
        with tarfile.open(fileobj=plaintext, mode="w:gz", compresslevel=6) as tar:
            for name, contents in ((MANIFEST, document), (SIGNATURE, sign(document, key))):
                tar.addfile(header(name, len(contents)), io.BytesIO(contents))
            for name, entry in manifest.files.items():
                with (directory / name).open("rb") as file:
                    tar.addfile(header(name, entry.size_bytes), file)
        plaintext.seek(0)
        with target.open("xb") as ciphertext:
            pyrage.encrypt_io(plaintext, ciphertext, [recipient])


def extract(archive: Path, key: str, directory: Path) -> Manifest:
    """Verify an archive, extract its files into an empty directory and return its manifest.

    Raises:
        Refused: The key is wrong, or a newer release created the archive.
        Corrupt: The archive is damaged, truncated or forged.
        Unavailable: The disk of `directory` is full.
    """
    with _decrypted(archive, key, directory) as plaintext, gzip.open(plaintext) as stream:
        try:
            manifest = _read_manifest(stream, key, archive.name)
            with tarfile.open(fileobj=stream, mode="r|") as tar:
                for name, entry in manifest.files.items():
                    _extract_file(_next_member(tar, name, entry.size_bytes), directory, name, entry)
        except (*_FORMAT_ERRORS, *DECODE_ERRORS) as error:
            raise Corrupt(
                "BadArchive", f"{archive.name} is not a valid backup ({error}): use another archive"
            ) from None
    return manifest


@contextlib.contextmanager
def _decrypted(archive: Path, key: str, directory: Path) -> Iterator[IO[bytes]]:
    with archive.open("rb") as ciphertext, tempfile.TemporaryFile(dir=directory) as plaintext:
        try:
            pyrage.decrypt_io(ciphertext, plaintext, [pyrage.x25519.Identity.from_str(key)])
        except (pyrage.DecryptError, OSError) as error:
            if any(os.strerror(number) in str(error) for number in (errno.ENOSPC, errno.EDQUOT)):
                raise Unavailable(
                    "NoSpace",
                    f"cannot decrypt {archive.name}, because the disk of {directory} is full: "
                    "free some space, or set TMPDIR to a larger disk",
                ) from None
            if "no matching keys" in str(error).lower():
                raise Refused(
                    "WrongRecoveryKey",
                    f"the recovery key does not open {archive.name}: use the key that this cloud "
                    "had when the archive was created. If it is that key, the archive is damaged",
                ) from None
            raise Corrupt(
                "BadArchive",
                f"{archive.name} is damaged, truncated or not a backup ({error}): use another "
                "copy or another archive",
            ) from None
        plaintext.seek(0)
        yield plaintext


def _read_manifest(stream: gzip.GzipFile, key: str, source: str) -> Manifest:
    document = _read_unverified(stream, MANIFEST, MANIFEST_BYTES_MAX)
    if not hmac.compare_digest(_read_unverified(stream, SIGNATURE, 64), sign(document, key)):
        raise Corrupt(
            "ForgedArchive",
            f"{source} was not signed with this recovery key, so the cloud did not create it: "
            "do not use it, and check the write access to its location",
        )
    formats = msgspec.json.decode(document, type=_Formats)
    if formats.archive_format > ARCHIVE_FORMAT or formats.data_format > DATA_FORMAT:
        raise Refused(
            "NewerArchive",
            f"{source} has archive format {formats.archive_format} and data format "
            f"{formats.data_format}, but this release supports only {ARCHIVE_FORMAT} and "
            f"{DATA_FORMAT}: install the release that created the archive",
        )
    return msgspec.json.decode(document, type=Manifest)


def _read_unverified(stream: gzip.GzipFile, name: str, bytes_max: int) -> bytes:
    """Return the contents of a member that may be forged, and reject extended headers.

    `TarFile` would read an extended header of any size into memory.
    """
    member = tarfile.TarInfo.frombuf(stream.read(tarfile.BLOCKSIZE), "utf-8", "replace")
    if (member.type, member.name) != (tarfile.REGTYPE, name) or not 0 <= member.size <= bytes_max:
        raise tarfile.ReadError(f"{name!r} is missing")
    contents = stream.read(member.size)
    stream.read(-member.size % tarfile.BLOCKSIZE)
    return contents


def _next_member(tar: tarfile.TarFile, name: str, bytes_max: int) -> IO[bytes]:
    """Return the contents of the next member, which must be a regular file with this name."""
    member = tar.next()
    is_expected = member and member.isreg() and member.name == name and member.size <= bytes_max
    contents = tar.extractfile(member) if member and is_expected else None
    if contents is None:
        raise tarfile.ReadError(f"{name!r} is missing")
    return contents


def _extract_file(contents: IO[bytes], directory: Path, name: str, entry: FileEntry) -> None:
    # Only regular files are created, so a path without these components stays in the directory.
    if not {"", ".", ".."}.isdisjoint(name.split("/")):
        raise tarfile.ReadError(f"{name!r} is not a relative path")
    path = directory / name
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("xb") as file:
            shutil.copyfileobj(contents, file)
    except OSError as error:
        if error.errno not in _PATH_ERRNOS:
            raise
        raise tarfile.ReadError(f"{name!r} cannot be created: {error.strerror}") from None
    if _describe(path).sha256 != entry.sha256:
        raise tarfile.ReadError(f"{name!r} differs from the manifest")
    path.chmod(entry.mode & 0o777 | 0o600)
