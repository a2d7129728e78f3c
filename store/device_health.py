"""Tracking of recently slow or full devices, which are temporarily tried last. Pure.

A paused or partitioned node keeps its connections, so only its silence reveals the fault. Without
this tracking, every read would wait for its hedge delay, and every write would buffer a copy for
that node.
"""

from __future__ import annotations

SLOW_FOR_S = 3.0
FULL_FOR_S = 5.0


class DeviceHealth:
    """Deadlines until which devices count as slow or full, in event loop seconds."""

    def __init__(self) -> None:
        self._until_s: dict[int, float] = {}
        self._full_until_s: dict[int, float] = {}

    def mark_slow(self, device: int, now_s: float) -> None:
        """Record that the device did not respond in time."""
        self._until_s[device] = now_s + SLOW_FOR_S

    def mark_responsive(self, device: int) -> None:
        """Record that the device responded, so it no longer counts as slow."""
        self._until_s.pop(device, None)

    def slow(self, device: int, now_s: float) -> bool:
        """Return True if the device was slow recently."""
        return _is_active(self._until_s, device, now_s)

    def mark_full(self, device: int, now_s: float) -> None:
        """Record that the device rejected a piece because it is full."""
        self._full_until_s[device] = now_s + FULL_FOR_S

    def full(self, device: int, now_s: float) -> bool:
        """Return True if the device was full recently, so writes would waste time."""
        return _is_active(self._full_until_s, device, now_s)


def _is_active(until: dict[int, float], device: int, now_s: float) -> bool:
    until_s = until.get(device)
    if until_s is None:
        return False
    if until_s <= now_s:
        del until[device]
        return False
    return True
