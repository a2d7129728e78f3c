"""The `device.json` file, which identifies a device and records its data format version."""

from __future__ import annotations

import contextlib
from pathlib import Path

import msgspec

from core.checksummed_json import with_sum, without_sum
from core.data_format import DEVICE_FORMAT, UNVERSIONED, check_data_format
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
        if check_data_format(document, str(path / IDENTITY), DEVICE_FORMAT) == UNVERSIONED:
            return msgspec.json.decode(document, type=DeviceIdentity)
        stored = msgspec.json.decode(document, type=_IdentityFile)
    except msgspec.MsgspecError as error:
        raise Corrupt("BadIdentity", f"{path / IDENTITY} cannot be read: {error}") from None
    return DeviceIdentity(
        stored.device, stored.name, stored.installation, stored.part_power, stored.ring_seed
    )


def write_identity(path: Path, identity: DeviceIdentity) -> None:
    """Store a device's identity durably, with this release's data format. Raises OSError."""
    write_durably(path / IDENTITY, _encode(identity))


def refresh_identity(path: Path, identity: DeviceIdentity) -> None:
    """Rewrite `device.json` if it has a correctable bit error or an older data format.

    A full or read-only disk must still serve reads and deletes, so a failed write is retried at the
    next start. Until then, only `config.json` stops older releases from opening the device.
    """
    if (path / IDENTITY).read_bytes() != _encode(identity):
        with contextlib.suppress(OSError):
            write_identity(path, identity)


def _encode(identity: DeviceIdentity) -> bytes:
    stored = _IdentityFile(
        identity.device,
        identity.name,
        identity.installation,
        identity.part_power,
        identity.seed,
        DEVICE_FORMAT,
    )
    return with_sum(msgspec.json.encode(stored))
