"""The device state file, written at the device root before it is relied on.

Any process that opens the device later, on any machine, finds the state there. Unknown fields are
ignored, so that a newer release may add some.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import msgspec

from core.checksummed_json import with_sum, without_sum
from core.decoding import DECODE_ERRORS
from core.env import Disk
from core.errors import Corrupt
from core.reserved_space import NO_ROOM
from objectd.log import record as records
from objectd.log.segment_scanner import read_sidecar
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch

log = logging.getLogger("ringstack.objectd")

STATE = "state.json"
RING = "ring"  # Full copy of the newest ring that the device has followed.


class DeviceState(msgspec.Struct, frozen=True):
    """The persistent state of a device.

    Attributes:
        log_key: Secret that appears only in the marks of the log.
        epoch: Newest ring that the device has followed, or 0 if unknown.
        record_version: Newest record version in the log.
        doubt: Clock (µs) up to which the device may have lost accepts and promises, or 0.
        opened: Number of times the device has been opened.
    """

    log_key: bytes
    epoch: int = 0
    record_version: int = 1
    doubt: int = 0
    opened: int = 0


def read_state(disk: Disk) -> DeviceState | None:
    """Return the state stored on a device, or None if it has none.

    Raises:
        Corrupt: The state is unreadable, or a newer release wrote the log.
    """
    data = read_sidecar(disk, STATE)
    if data is None:
        return None
    try:
        state = msgspec.json.decode(without_sum(data, STATE), type=DeviceState)
    except (Corrupt, *DECODE_ERRORS):
        text = (
            f"{STATE} of the device is damaged: remove it, and the device will resynchronise "
            "from the others"
        )
        raise Corrupt("BadState", text) from None
    if state.record_version > records.VERSION:
        raise Corrupt(
            "NewerRelease",
            "this device was written by a newer release (records of version "
            f"{state.record_version}); use that release",
        )
    return state


def load_state(disk: Disk, random_bytes: Callable[[int], bytes]) -> DeviceState:
    """Load or create the state of a device being opened, and count the opening.

    Raise Corrupt as `read_state` does.
    """
    state = read_state(disk) or DeviceState(random_bytes(records.LOG_KEY_BYTES))
    opened = state.opened + 1
    current = msgspec.structs.replace(state, record_version=records.VERSION, opened=opened)
    _save_unless_full(disk, current)
    return current


def save_state(disk: Disk, state: DeviceState) -> None:
    """Write the state durably. Raise OSError on failure."""
    disk.write_file(STATE, with_sum(msgspec.json.encode(state)))


def save_ring(disk: Disk, epoch: Epoch) -> None:
    """Durably store the ring that a device is about to follow on that device.

    Raise OSError on failure.
    """
    disk.write_file(RING, encode_epoch(epoch))


def followed_ring(disk: Disk, name: str) -> Epoch | None:
    """Return the ring that a device last followed, or None if it has none.

    Raises:
        Corrupt: The ring file is damaged.
    """
    data = disk.read_file(RING)
    return None if data is None else decode_epoch(data, f"the ring on {name}")


def _save_unless_full(disk: Disk, state: DeviceState) -> None:
    """Save the state. On a full disk, leave it for a later attempt."""
    try:
        save_state(disk, state)
    except OSError as error:
        if error.errno not in NO_ROOM:
            raise
        log.warning("%s cannot be written: %s", STATE, error)
