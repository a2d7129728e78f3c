"""Backup archives of the cloud, and manifests of volume backups.

The mode selects the layer that the input replaces. The target adds the outer layers.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import os
import re
import stat
import tarfile
import tempfile
from contextlib import AbstractContextManager
from pathlib import Path
from unittest import mock

import msgspec
import pyrage

from blockd.backup import manifest as volume_backup
from core.errors import Corrupt, Refused
from ringstack.noded.backup import archive

MANIFEST, TAR, GZIP, AGE, VOLUME_MANIFEST = range(5)
KEY = "AGE-SECRET-KEY-1VQ3YGVZ33SV9AXYNE39KJ9CHV8AFWFCZFH0CRZ7QTLPXQEW2XAMQD22X66"  # Public.
RECIPIENT = pyrage.x25519.Identity.from_str(KEY).to_public()
CONTENTS = b"contents"
ENTRY = archive.FileEntry(len(CONTENTS), 0o640, hashlib.sha256(CONTENTS).hexdigest())
# The non-ASCII name needs a pax header.
FILES = dict.fromkeys(("data/a", "data/b/c", "é"), ENTRY)
BLOCK_END = b"\xfe|"  # Stands for the zeros up to the end of a tar block.


def seeds() -> list[bytes]:
    document = msgspec.json.encode(archive.Manifest("cloud", "node", 1, "sqlite", FILES))
    tar = _signed_tar(document)
    blocks = [tar[start : start + 512].rstrip(b"\0") for start in range(0, len(tar), 512)]
    chunks = {0: volume_backup.Chunk("backup/0", "digest", 9)}
    layers = {
        MANIFEST: document,
        TAR: BLOCK_END.join(blocks),
        GZIP: gzip.compress(tar, mtime=0),
        AGE: pyrage.encrypt(gzip.compress(tar), [RECIPIENT]),
        VOLUME_MANIFEST: volume_backup.encode(volume_backup.Manifest("b", "v", 9, chunks)),
    }
    return [bytes([mode]) + data for mode, data in layers.items()]


def _signed_tar(document: bytes) -> bytes:
    members = [(archive.MANIFEST, document), (archive.SIGNATURE, archive.sign(document, KEY))]
    names = re.findall(r'"([^"]*)":\{"size_bytes', document.decode(errors="replace"))
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for name, contents in members + [(name, CONTENTS) for name in names]:
            member = tarfile.TarInfo(name)
            member.size = len(contents)
            tar.addfile(member, io.BytesIO(contents))
    return output.getvalue()


def _with_checksum(block: bytes) -> bytes:
    block += bytes(-len(block) % 512 if block else 512)
    if block[257:262] != b"ustar":
        return block
    return block[:148] + b"%06o\0 " % sum(block[:148] + b" " * 8 + block[156:512]) + block[156:]


def _confined(method: str, *roots: Path) -> AbstractContextManager[object]:
    """Make a method of Path fail before it touches anything outside of `roots`."""
    original = getattr(Path, method)

    def checked(path: Path, *arguments: object, **keywords: object) -> object:
        assert any(map(Path(os.path.normpath(path)).is_relative_to, roots)), f"{path} has escaped"
        return original(path, *arguments, **keywords)

    return mock.patch.object(Path, method, checked)


def check(mode: int, data: bytes) -> bool:
    layer = mode % 5
    if layer == VOLUME_MANIFEST:
        return _check_volume_manifest(data)
    if layer == MANIFEST:
        data = _signed_tar(data)
    if layer == TAR:
        data = b"".join(map(_with_checksum, data.split(BLOCK_END)))
    if layer < GZIP:
        data = gzip.compress(data, 1)
    if layer < AGE:
        data = pyrage.encrypt(data, [RECIPIENT])
    with tempfile.TemporaryDirectory() as root:
        source, directory = Path(root, "archive"), Path(root, "extracted")
        source.write_bytes(data)
        directory.mkdir()
        try:
            with _confined("open", source, directory), _confined("mkdir", directory):
                files = archive.extract(source, KEY, directory).files
        except (Corrupt, Refused):
            return False
        finally:
            assert set(Path(root).iterdir()) == {source, directory}, "a path has escaped"
        assert layer == MANIFEST or files == FILES, "the manifest was accepted without a signature"
        assert archive.describe_files(directory).keys() == files.keys()
        for name in files:
            assert (directory / name).read_bytes() == CONTENTS
            assert (directory / name).lstat().st_mode & ~0o777 == stat.S_IFREG
    return True


def _check_volume_manifest(data: bytes) -> bool:
    try:
        manifest = volume_backup.decode(data, volume_backup.digest_of(data))
    except Corrupt:
        return False
    assert all(0 <= index * manifest.chunk_bytes < manifest.size for index in manifest.chunks)
    return True
