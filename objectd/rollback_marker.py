"""Markers stored outside a device to detect that an older copy was restored.

The markers record how often the device was opened and how far its log was synced. Neither value
ever decreases. An older copy lacks later promises and accepts, so it must resynchronise. A marker
may lag by the last seconds before a crash, but is never ahead of the synced log.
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
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from core.real import write_durably
from core.reserved_space import NO_ROOM
from objectd.device import Device

log = logging.getLogger("ringstack.objectd")

UPDATE_INTERVAL_S = 10.0
# Marker updates (one minute) without a crash after which the index is marked as stable.
STABLE_AFTER_UPDATES = 6


class MarkerValues(msgspec.Struct, frozen=True):
    """A device's synced log position and promised clock ceiling (µs).

    `disk` distinguishes the disk from others that had the same device number. It is 0 if unknown.
    """

    segment: int = 0
    offset: int = 0
    ceiling_us: int = 0
    disk: int = 0


def marker_values(device: Device) -> MarkerValues:
    """Return the current marker values of an open device."""
    disk = xxhash.xxh3_64_intdigest(device.state.log_key) if device.state_persisted else 0
    return MarkerValues(*device.log.synced, device.acceptor.ceiling_us, disk)


def detect_rollback(device: Device, opened: int, recorded: MarkerValues) -> None:
    """Make a newly opened device resynchronise if it is behind its markers.

    `opened` is the recorded number of times that the device was opened. An opening that the device
    could not record on a full disk is not counted.

    Raises:
        OSError: The device's state cannot be written.
    """
    current = marker_values(device)
    if recorded.disk and current.disk and recorded.disk != current.disk:
        log.error("the disk of device %s has changed", device.identity.name)
        device.begin_doubt(recorded.ceiling_us)
        return
    opened_since = device.state_persisted and opened >= device.state.opened
    if opened_since or (recorded.segment, recorded.offset) > device.log.synced:
        log.error("device %s has been rolled back to an older copy", device.identity.name)
        device.begin_doubt(recorded.ceiling_us)
    # Damage has destroyed the ceiling, and the clock is behind it.
    elif recorded.ceiling_us > current.ceiling_us:
        log.error(
            "the promise ceiling of device %s is behind its rollback marker", device.identity.name
        )
        device.begin_doubt(recorded.ceiling_us)


class RollbackMarker:
    """The marker files of one device.

    They are stored next to the file that records that this machine has used the device.
    """

    def __init__(self, device: Device, usage_marker: Path) -> None:
        self._device = device
        self._opened_path = usage_marker.with_suffix(".opened")
        self._synced_path = usage_marker.with_suffix(".synced")
        self._written: dict[Path, bytes] = {}

    def check(self) -> None:
        """Put the device in doubt if it was rolled back to an older copy.

        Raises:
            OSError: A write failed.
        """
        detect_rollback(self._device, self._read_open_count(), self._read())
        self.store()

    def store(self) -> None:
        """Record how far the log is synced. Raise OSError if the write fails."""
        self._persist(marker_values(self._device))

    def _persist(self, recorded: MarkerValues) -> None:
        if self._device.state_persisted:
            self._write(self._opened_path, b"%d" % self._device.state.opened)
        self._write(self._synced_path, with_sum(msgspec.json.encode(recorded)))

    async def run(self) -> None:
        """Update the markers periodically while the device is open."""
        for iteration in itertools.count():
            await asyncio.sleep(UPDATE_INTERVAL_S)
            current = marker_values(self._device)
            try:
                if iteration == STABLE_AFTER_UPDATES:
                    self._device.index.mark_stable()
                await self._device.env.offload(partial(self._persist, current))
            except OSError as error:
                log.warning(
                    "%s: failed to update the rollback marker: %s",
                    self._device.identity.name,
                    error,
                )

    def _read_open_count(self) -> int:
        with contextlib.suppress(OSError, ValueError):
            return int(self._opened_path.read_text())
        return 0

    def _read(self) -> MarkerValues:
        with contextlib.suppress(OSError, Corrupt, *DECODE_ERRORS):
            data = without_sum(self._synced_path.read_bytes().rstrip(), self._synced_path.name)
            return msgspec.json.decode(data, type=MarkerValues)
        return MarkerValues()

    def _write(self, path: Path, data: bytes) -> None:
        """Write a marker if it changed. On a full disk, leave it for the next attempt."""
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
    """Replace a file durably, overwriting it in place if the disk is full.

    The file is smaller than a sector, so the overwrite is atomic. Raise OSError on failure.
    """
    try:
        write_durably(path, data)
    except OSError as error:
        if error.errno not in NO_ROOM or not path.exists():
            raise
        with path.open("r+b", buffering=0) as file:
            file.write(data.ljust(path.stat().st_size))
            os.fsync(file.fileno())


def delete_markers(usage_marker: Path) -> None:
    """Delete the markers left by an earlier device with the same number."""
    for suffix in (".opened", ".synced"):
        usage_marker.with_suffix(suffix).unlink(missing_ok=True)
