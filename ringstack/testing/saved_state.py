"""Saved states of a test cloud: ZIP archives of its data, without its settings and logs."""

from __future__ import annotations

import hashlib
import shutil
import zipfile
import zlib
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import IO

import msgspec

from core.data_format import DATA_FORMAT
from core.decoding import DECODE_ERRORS
from core.errors import Refused
from core.format_record import installed_release
from core.installation import CONFIG, SECRETS, SETTINGS, Installation, Secrets, public_addresses
from ringstack.apid.services import SERVICES

MANIFEST = "manifest.json"
# The entries of the data directory that belong to the running cloud, and not to its state.
NOT_STATE = frozenset(
    {CONFIG, SETTINGS, SECRETS, MANIFEST, "run", "logs", "tls", "test-cloud.json"}
)
# The daemons recreate these files.
DERIVED = ("ballast", "index/*", "cloud.db-shm", "block/port")


class _Release(msgspec.Struct):
    release: str


class Manifest(_Release):
    """The identity of the cloud that saved a state."""

    installation: str
    region: str
    addresses: tuple[str, ...]
    secrets: Secrets


@cache
def release() -> str:
    """Return the version, with a digest that also distinguishes the formats of unreleased code."""
    heads = [service.load_schema().head for service in SERVICES if service.version_table]
    installed = installed_release()
    digest = hashlib.sha256(msgspec.json.encode([installed, DATA_FORMAT, heads])).hexdigest()
    return f"{installed.version}+{digest[:8]}"


def _entries(directory: Path) -> Iterator[Path]:
    return (entry for entry in list(directory.iterdir()) if entry.name not in NOT_STATE)


def write(installation: Installation, file: IO[bytes]) -> None:
    """Write the state of a cloud whose daemons are suspended."""
    config = installation.config()
    manifest = Manifest(
        release(),
        config.installation,
        config.region,
        public_addresses(config),
        installation.secrets(),
    )
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        archive.writestr(MANIFEST, msgspec.json.encode(manifest))
        for entry in _entries(installation.data):
            for path in (entry, *entry.rglob("*")):
                if path.is_dir() or (path.is_file() and not any(map(path.match, DERIVED))):
                    archive.write(path, path.relative_to(installation.data))


def unpack(file: IO[bytes], region: str, staging: Path) -> Manifest:
    """Verify a state and extract it into the empty directory `staging`.

    Raises:
        Refused: The file is damaged or too large, or belongs to another release or region.
    """
    try:
        with zipfile.ZipFile(file) as archive:
            if sum(item.file_size for item in archive.infolist()) > shutil.disk_usage(staging).free:
                raise Refused("BadState", "the state is larger than the free disk space")
            document = archive.read(MANIFEST)
            if (saved := msgspec.json.decode(document, type=_Release).release) != release():
                text = f"release {saved} saved this state, but this is release {release()}"
                raise Refused("OtherRelease", f"{text}: create the state again")
            manifest = msgspec.json.decode(document, type=Manifest)
            if manifest.region != region:
                text = f"this state needs a cloud that was started with --region {manifest.region}"
                raise Refused("OtherRegion", text)
            archive.extractall(staging)
    except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, KeyError, *DECODE_ERRORS):
        text = "the file is damaged, or `ringstack test save` did not create it"
        raise Refused("BadState", text) from None
    return manifest


def install(installation: Installation, manifest: Manifest, staging: Path) -> None:
    """Replace the state of a stopped cloud with an unpacked one."""
    for entry in _entries(installation.data):
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
    for entry in _entries(staging):
        entry.rename(installation.data / entry.name)
    config = msgspec.structs.replace(
        installation.config(), installation=manifest.installation, former=manifest.addresses
    )
    installation.write(config, manifest.secrets)
