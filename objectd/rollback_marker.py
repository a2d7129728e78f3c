"""What a machine notes of a device beside it, by which an older copy of the device is known when it is put back.

How often the device was opened, and how far its log was synced: neither ever goes back. A copy has forgotten what it accepted and promised
since, so it has to learn again. What was written in the last seconds before a crash may be missing in the note, never more than was synced.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import os
from functools import partial
from pathlib import Path

import msgspec
import xxhash

from core.checksummed_json import with_sum, without_sum
from core.errors import Corrupt
from core.real import write_durably
from core.reserved_space import NO_ROOM
from objectd.device import Device

log = logging.getLogger("ringstack.objectd")

NOTED_S = 10.0
LASTED_TURNS = 6  # after a minute a process has not died of what it opened


class Noted(msgspec.Struct, frozen=True):
    """How far the log of a device was synced, and the highest clock (µs) that it had promised not to go below.

    `disk` tells it from others that had its number: 0 when that is unknown.
    """

    segment: int = 0
    offset: int = 0
    ceiling_us: int = 0
    disk: int = 0


def noted_of(device: Device) -> Noted:
    """What there is to note of a device that is open."""
    disk = xxhash.xxh3_64_intdigest(device.state.log_key) if device.counted else 0
    return Noted(*device.log.synced, device.acceptor.ceiling_us, disk)


def doubt_older_copy(device: Device, opened: int, noted: Noted) -> None:
    """Have a device that was just opened learn again if more is known of it than it knows. Raises OSError.

    `opened`: how often it had been opened. What a full disk did not let the device write down is not counted.
    """
    now = noted_of(device)
    if noted.disk and now.disk and noted.disk != now.disk:
        log.error("device %s was another disk until now", device.identity.name)
        device.begin_doubt(noted.ceiling_us)
        return
    opened_since = device.counted and opened >= device.state.opened
    if opened_since or (noted.segment, noted.offset) > device.log.synced:
        log.error("device %s is an older copy of itself", device.identity.name)
        device.begin_doubt(noted.ceiling_us)
    elif noted.ceiling_us > now.ceiling_us:  # damage has taken it, and the clock is behind
        log.error("device %s has promised more than it knows", device.identity.name)
        device.begin_doubt(noted.ceiling_us)


class RollbackMarker:
    """The notes of one device; `known` is the file that says that this machine has had it."""

    def __init__(self, device: Device, known: Path) -> None:
        self._device = device
        self._opened = known.with_suffix(".opened")
        self._synced = known.with_suffix(".synced")
        self._written: dict[Path, bytes] = {}

    def check(self) -> None:
        """Cast doubt on a device that was put back to an older copy. Raises OSError."""
        doubt_older_copy(self._device, self._count(), self._read())
        self.keep()

    def keep(self) -> None:
        """Note how far the log is synced by now. Raises OSError."""
        self._keep(noted_of(self._device))

    def _keep(self, noted: Noted) -> None:
        if self._device.counted:
            self._write(self._opened, b"%d" % self._device.state.opened)
        self._write(self._synced, with_sum(msgspec.json.encode(noted)))

    async def run(self) -> None:
        """Keep it for as long as the device is open."""
        for turn in itertools.count():
            await asyncio.sleep(NOTED_S)
            now = noted_of(self._device)
            try:
                if turn == LASTED_TURNS:
                    self._device.index.lasted()
                await self._device.env.offload(partial(self._keep, now))
            except OSError as error:
                log.warning("%s: nothing could be noted: %s", self._device.identity.name, error)

    def _count(self) -> int:
        with contextlib.suppress(OSError, ValueError):
            return int(self._opened.read_text())
        return 0

    def _read(self) -> Noted:
        with contextlib.suppress(OSError, Corrupt, msgspec.MsgspecError):
            data = without_sum(self._synced.read_bytes().rstrip(), self._synced.name)
            return msgspec.json.decode(data, type=Noted)
        return Noted()

    def _write(self, path: Path, data: bytes) -> None:
        """What a full disk does not take is written the next time."""
        if self._written.get(path) == data:
            return
        try:
            _replace(path, data)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            log.warning("%s cannot be written: %s", path, error)
        else:
            self._written[path] = data


def _replace(path: Path, data: bytes) -> None:
    """Without room for another file, over the one that is there: it is less than a sector, which is written whole. Raises OSError."""
    try:
        write_durably(path, data)
    except OSError as error:
        if error.errno not in NO_ROOM or not path.exists():
            raise
        with path.open("r+b", buffering=0) as file:
            file.write(data.ljust(path.stat().st_size))
            os.fsync(file.fileno())


def forget_notes(known: Path) -> None:
    """A fresh device has no past, whoever had its number before."""
    for suffix in (".opened", ".synced"):
        known.with_suffix(suffix).unlink(missing_ok=True)
