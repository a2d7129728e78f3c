"""The faults that make a database useless although it answers some queries."""

from __future__ import annotations

import os
import threading
import time
from collections import deque

from .data_volume import MOUNT_POINT

PROBE_FILE = MOUNT_POINT / "probe"
WRITE_INTERVAL_S, WRITE_TIMEOUT_S = 15, 60
OUTAGES_MAX, OUTAGE_WINDOW_S = 3, 300


class HealthMonitor:
    """The engine's recent outages, and a periodic synchronous write to its volume.

    Attributes:
        volume_lock: Held during a write, which would prevent unmounting the volume.
    """

    def __init__(self) -> None:
        self.volume_lock = threading.Lock()
        self._outages_s: deque[float] = deque(maxlen=OUTAGES_MAX)
        self._was_healthy = False
        self._writer: threading.Thread | None = None
        self._write_started_s, self._write_error = 0.0, ""

    def reset(self) -> None:
        """Forget the outages, because a restart or a resize may have removed their cause."""
        self._outages_s.clear()
        self._was_healthy = False

    def record(self, *, is_healthy: bool) -> None:
        """Record the result of a query. A failure after a success counts as an outage."""
        if self._was_healthy and not is_healthy:
            self._outages_s.append(time.monotonic())
        self._was_healthy = is_healthy

    def fault(self) -> str:
        """Return the current fault or "", and start the next write if it is due."""
        now_s = time.monotonic()
        if self._writer and self._writer.is_alive():
            if now_s - self._write_started_s > WRITE_TIMEOUT_S:
                return "The volume does not complete writes. Contact an administrator."
        elif not self._writer or now_s - self._write_started_s > WRITE_INTERVAL_S:
            self._write_started_s = now_s
            self._writer = threading.Thread(target=self._write, daemon=True)
            self._writer.start()
        if self._write_error:
            return f"The volume rejects writes: {self._write_error}."
        if (
            sum(now_s - time_s < OUTAGE_WINDOW_S for time_s in self._outages_s.copy())
            == OUTAGES_MAX
        ):
            return (
                f"The engine has crashed or stalled {OUTAGES_MAX} times in the last "
                f"{OUTAGE_WINDOW_S // 60} minutes. It may need a larger flavor or volume."
            )
        return ""

    def _write(self) -> None:
        try:
            with self.volume_lock:
                descriptor = os.open(PROBE_FILE, os.O_WRONLY | os.O_CREAT | os.O_DSYNC, 0o600)
                try:
                    os.write(descriptor, b"\n")
                finally:
                    os.close(descriptor)
        except OSError as error:
            self._write_error = error.strerror or repr(error)
        else:
            self._write_error = ""
