"""The `device.json` file, which identifies a device and records its shared format."""

from __future__ import annotations

import contextlib
from pathlib import Path

import msgspec

from core.checksummed_json import with_sum, without_sum
from core.data_format import SHARED_FORMAT_MAX, SHARED_FORMAT_MIN, UNVERSIONED, check_data_format
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from core.installation import IDENTITY
from core.real import write_durably


class DeviceIdentity(msgspec.Struct, frozen=True):
    """The identity of a device, stored in a file at its root and checked at every start."""

    device: int
    name: str
    installation: str
    part_power: int
    seed: int


class _IdentityFile(msgspec.Struct, frozen=True):
    """On-disk representation of a `DeviceIdentity`.

    Releases without a data format version ignore unknown keys here, but require `seed`. Storing it
    as `ring_seed` makes them reject the device, even with a `config.json` restored from a backup.
    """

    device: int
    name: str
    installation: str
    part_power: int
    ring_seed: int
    data_format: int


def read_identity(path: Path) -> DeviceIdentity:
    """Return the identity of the device in the directory `path`.

    Raises:
        Corrupt: The file is damaged.
        Refused: A newer release has opened the device.
        OSError: The file cannot be read.
    """
    document = without_sum((path / IDENTITY).read_bytes(), IDENTITY)
    try:
        if check_data_format(document, str(path / IDENTITY), SHARED_FORMAT_MAX) == UNVERSIONED:
            return msgspec.json.decode(document, type=DeviceIdentity)
        stored = msgspec.json.decode(document, type=_IdentityFile)
    except DECODE_ERRORS as error:
        raise Corrupt("BadIdentity", f"{path / IDENTITY} cannot be read: {error}") from None
    return DeviceIdentity(
        stored.device, stored.name, stored.installation, stored.part_power, stored.ring_seed
    )


def device_format(path: Path) -> int:
    """Return the newest shared format that a device may hold. See `read_identity` for errors."""
    document = without_sum((path / IDENTITY).read_bytes(), IDENTITY)
    try:
        return check_data_format(document, str(path / IDENTITY), SHARED_FORMAT_MAX)
    except DECODE_ERRORS as error:
        raise Corrupt("BadIdentity", f"{path / IDENTITY} cannot be read: {error}") from None


def write_identity(path: Path, identity: DeviceIdentity, version: int = SHARED_FORMAT_MIN) -> None:
    """Store a device's identity and shared format durably. Raises OSError."""
    write_durably(path / IDENTITY, _encode(identity, version))


def raise_device_format(path: Path, version: int) -> None:
    """Record that a device may hold a shared format. See `read_identity` for errors."""
    if device_format(path) < version:
        write_identity(path, read_identity(path), version)


def refresh_identity(path: Path, identity: DeviceIdentity, promised: int) -> None:
    """Rewrite `device.json` if it has a correctable bit error or a format below `promised`.

    A full or read-only disk must still serve reads and deletes, so a failed write is retried at the
    next start. Until then, only the data directory stops older releases from opening the device.
    """
    version = max(device_format(path), promised)
    if (path / IDENTITY).read_bytes() != _encode(identity, version):
        with contextlib.suppress(OSError):
            write_identity(path, identity, version)


def _encode(identity: DeviceIdentity, version: int) -> bytes:
    stored = _IdentityFile(
        identity.device,
        identity.name,
        identity.installation,
        identity.part_power,
        identity.seed,
        version,
    )
    return with_sum(msgspec.json.encode(stored))
