"""Adaptive rate limit for background work.

Work runs at full speed on an idle cluster and slows down while clients are served. All workers of a
process share one `Throttle`, and pay in advance for bytes plus a fixed cost per operation.

Client load comes from the devices, which count foreground calls. Spare CPU is inferred from timer
delay. This process has a lower priority than those that serve clients, so a late timer means that
CPUs are scarce and that background calls delay clients. As in TCP congestion control, the rate then
halves and recovers slowly.
"""

from __future__ import annotations

import asyncio

from core.limits import MIB

OPERATION_BYTES = 16 * 1024  # Fixed cost of one small copy.
IDLE_BYTES_S = 2048 * MIB
BUSY_BYTES_S = 24 * MIB
BUSY_BYTES_S_MIN = 256 * 1024  # Minimum rate, however scarce CPUs are.
BUSY_CALLS_S = 2.0  # Client calls per second above which a device counts as busy.
IDLE_AFTER_S = 2.0  # Time without client load before the rate returns to full speed.
LAG_S = 0.010  # Timer delay that indicates CPU contention.
HALVE_EVERY_S = 0.2  # A lower rate needs this long to take effect.
INCREASE_FACTOR = 1.03  # Rate multiplier applied for each punctual timer.


class Throttle:
    """Rate limiter in bytes per second.

    The operator's `limit_bytes_s` caps both the idle and the busy rate.
    """

    def __init__(
        self, idle_bytes_s: float = IDLE_BYTES_S, busy_bytes_s: float = BUSY_BYTES_S
    ) -> None:
        self._idle_bytes_s = idle_bytes_s
        self._busy_bytes_s = min(busy_bytes_s, idle_bytes_s)
        # Adaptive rate under client load, which starts low.
        self._adaptive_bytes_s = self._busy_bytes_s / 8
        self._halved_s = 0.0
        self._free_at_s = 0.0
        self._busy_until_s = 0.0
        self._call_counts: dict[int, tuple[float, int]] = {}
        self.limit_bytes_s: float | None = None
        self.spent_bytes = 0  # Bytes spent on pieces.
        # Bytes spent on records, which a rebalance plan does not count.
        self.register_bytes = 0

    async def spend(self, byte_count: int, *, registers: bool = False) -> None:
        """Wait until `byte_count` bytes may be repaired, and add them to the totals."""
        if registers:
            self.register_bytes += byte_count
        else:
            self.spent_bytes += byte_count
        await self.acquire(byte_count)

    async def acquire(self, byte_count: int) -> None:
        """Wait until `byte_count` bytes of work may be done."""
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        cost_s = (byte_count + OPERATION_BYTES) / self.rate_bytes_s(now_s)
        start_s = max(now_s, self._free_at_s)
        self._free_at_s = start_s + cost_s
        if start_s - now_s > 0.002:
            await asyncio.sleep(start_s - now_s)

    def rate_bytes_s(self, now_s: float) -> float:
        """Return the rate in force at event loop time `now_s`."""
        rate = self._adaptive_bytes_s if now_s < self._busy_until_s else self._idle_bytes_s
        return rate if self.limit_bytes_s is None else min(rate, self.limit_bytes_s)

    def record_client_calls(self, device: int, client_calls: int, now_s: float) -> None:
        """Record a device's total number of client calls since it started."""
        before_s, before = self._call_counts.get(device, (now_s, client_calls))
        self._call_counts[device] = (now_s, client_calls)
        elapsed_s = now_s - before_s
        if elapsed_s > 0 and (client_calls - before) / elapsed_s > BUSY_CALLS_S:
            self._busy_until_s = now_s + IDLE_AFTER_S
            self._free_at_s = min(self._free_at_s, now_s + 1.0)

    def record_lag(self, late_s: float, now_s: float) -> None:
        """Adapt the rate to CPU load, measured by how late (`late_s`) an event loop timer fired.

        A delay below LAG_S raises the rate. A longer delay halves it, at most once per
        HALVE_EVERY_S. This method is called many times a second.
        """
        if late_s < LAG_S:
            self._adaptive_bytes_s = min(
                self._busy_bytes_s, self._adaptive_bytes_s * INCREASE_FACTOR
            )
        elif now_s - self._halved_s > HALVE_EVERY_S:
            self._halved_s = now_s
            lowest = min(BUSY_BYTES_S_MIN, self._busy_bytes_s)
            self._adaptive_bytes_s = max(lowest, self._adaptive_bytes_s / 2)
