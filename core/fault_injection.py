"""Clock and disk fault injection for `core.real`, configured by the RINGSTACK_FAULTS file."""

from __future__ import annotations

import contextlib
import errno
import os
import time
from pathlib import Path

import msgspec

from core.decoding import DECODE_ERRORS


class Faults:
    """Fault injection for real processes: clock skew, and slow, full or broken disks.

    The file named by RINGSTACK_FAULTS is reloaded when it changes. If the variable is unset, as it
    always is in production, no faults are injected and no file is read.
    """

    EVERY_S = 0.2

    def __init__(self, path: str) -> None:
        self._path = Path(path)
        self._reloaded_at = 0.0
        self._stamp = -1
        self._clock_skew_us = 0
        self._disks: dict[str, FaultyDisk] = {}

    def _reload(self) -> None:
        now = time.monotonic()
        if now - self._reloaded_at < self.EVERY_S:
            return
        self._reloaded_at = now
        with contextlib.suppress(OSError, *DECODE_ERRORS):
            stamp = self._path.stat().st_mtime_ns
            if stamp != self._stamp:
                fault_config = msgspec.json.decode(self._path.read_bytes(), type=FaultConfig)
                self._clock_skew_us = int(fault_config.clock_skew_s * 1e6)
                self._disks = fault_config.disks
                self._stamp = stamp

    def clock_skew_us(self) -> int:
        """Return the offset to add to the wall clock, in microseconds."""
        self._reload()
        return self._clock_skew_us

    def disk(self, path: str) -> FaultyDisk | None:
        """Return the fault configured for the disk that holds `path`, if any."""
        self._reload()
        for root, fault in self._disks.items():
            if path.startswith(root):
                return fault
        return None

    def inject(self, path: str, *, writing: bool) -> None:
        """Apply a disk's configured delay or OSError; call this only where blocking is safe."""
        fault = self.disk(path)
        if fault is None:
            return
        time.sleep(fault.delay_s)
        if fault.broken:
            raise OSError(errno.EIO, "injected by a fault test")
        if fault.full and writing:
            raise OSError(errno.ENOSPC, "injected by a fault test")


class FaultyDisk(msgspec.Struct, frozen=True):
    """The injected faults of one device."""

    delay_s: float = 0.0
    full: bool = False
    broken: bool = False


class FaultConfig(msgspec.Struct, frozen=True):
    """The fault file's contents: the clock skew in seconds, and disk faults by path prefix."""

    clock_skew_s: float = 0.0
    disks: dict[str, FaultyDisk] = {}


FAULTS_FILE = "RINGSTACK_FAULTS"
FAULTS = Faults(os.environ[FAULTS_FILE]) if FAULTS_FILE in os.environ else None
