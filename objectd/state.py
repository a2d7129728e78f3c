"""What a device knows of itself: a small file at its root, written before anybody relies on it.

Whatever process opens the device, on whatever machine and however late, finds it there. Unknown fields are left alone, so that a newer
release may add some.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import msgspec

from core.checksummed_json import with_sum, without_sum
from core.env import Disk
from core.errors import Corrupt
from core.reserved_space import NO_ROOM
from objectd.log import record as records
from objectd.log.segment_scanner import read_beside
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch

log = logging.getLogger("ringstack.objectd")

STATE = "state.json"
RING = "ring"  # the newest ring that the device has followed, whole


class DeviceState(msgspec.Struct, frozen=True):
    """`epoch`: the newest ring that the device has followed (0: nobody knows). `record_version`: the newest in its log.

    `log_key` is in every mark of its log, and nowhere else. `doubt`: 0, or the clock (µs) up to which the device may have forgotten
    what it had accepted and promised. `opened` counts how often it has been opened.
    """

    log_key: bytes
    epoch: int = 0
    record_version: int = 1
    doubt: int = 0
    opened: int = 0


def read_state(disk: Disk) -> DeviceState | None:
    """The state that is on a device; None when it has none. Raises Corrupt when it cannot be read or a newer release wrote the log."""
    data = read_beside(disk, STATE)
    if data is None:
        return None
    try:
        state = msgspec.json.decode(without_sum(data, STATE), type=DeviceState)
    except (Corrupt, msgspec.MsgspecError):
        text = f"{STATE} of the device is damaged: remove it, and the device learns again from the others"
        raise Corrupt("BadState", text) from None
    if state.record_version > records.VERSION:
        raise Corrupt(
            "NewerRelease",
            f"a newer release has written this device (records of version {state.record_version}); use that one",
        )
    return state


def load_state(disk: Disk, random_bytes: Callable[[int], bytes]) -> DeviceState:
    """The state of a device that is opened; a fresh one has it from now on. Raises Corrupt as `read_state`."""
    state = read_state(disk) or DeviceState(random_bytes(records.LOG_KEY_BYTES))
    opened = state.opened + 1
    current = msgspec.structs.replace(state, record_version=records.VERSION, opened=opened)
    _keep(disk, current)
    return current


def save_state(disk: Disk, state: DeviceState) -> None:
    """Make it durable. Raises OSError."""
    disk.write_file(STATE, with_sum(msgspec.json.encode(state)))


def keep_ring(disk: Disk, epoch: Epoch) -> None:
    """Have the ring that a device is about to follow stay with it, durably. Raises OSError."""
    disk.write_file(RING, encode_epoch(epoch))


def followed_ring(disk: Disk, name: str) -> Epoch | None:
    """The ring that a device has followed last; None when it has none. Raises Corrupt."""
    data = disk.read_file(RING)
    return None if data is None else decode_epoch(data, f"the ring on {name}")


def _keep(disk: Disk, state: DeviceState) -> None:
    """On a full disk it is written another time."""
    try:
        save_state(disk, state)
    except OSError as error:
        if error.errno not in NO_ROOM:
            raise
        log.warning("%s cannot be written: %s", STATE, error)
