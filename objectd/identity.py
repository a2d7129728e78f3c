"""The file at the root of a device that says which one it is."""

from __future__ import annotations

import contextlib
from pathlib import Path

import msgspec

from core.errors import Corrupt
from core.installation import IDENTITY
from core.real import write_durably
from core.summed import with_sum, without_sum
from objectd.device import DeviceIdentity


def read_identity(path: Path) -> DeviceIdentity:
    """Who the device in a directory is. Raises Corrupt, OSError."""
    data = (path / IDENTITY).read_bytes()
    try:
        return msgspec.json.decode(without_sum(data, IDENTITY), type=DeviceIdentity)
    except msgspec.MsgspecError as error:
        raise Corrupt("BadIdentity", f"{path / IDENTITY} cannot be read: {error}") from None


def write_identity(path: Path, identity: DeviceIdentity) -> None:
    """Mark a fresh device. Raises OSError."""
    write_durably(path / IDENTITY, with_sum(msgspec.json.encode(identity)))


def mend_identity(path: Path, identity: DeviceIdentity) -> None:
    """Have the file be whole, and with a checksum, which older releases did not write; on a full disk, another time."""
    if (path / IDENTITY).read_bytes() != with_sum(msgspec.json.encode(identity)):
        with contextlib.suppress(OSError):
            write_identity(path, identity)
