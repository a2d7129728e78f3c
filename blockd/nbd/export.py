"""NBD exports: a disk served to the clients of one node, with rate limits."""

from __future__ import annotations

import asyncio
import contextlib
import hmac
from collections.abc import Mapping
from dataclasses import dataclass, field

from blockd.contract import Limits
from core.errors import Unavailable
from volume.contract import Disk

SECRET_INFO = b"ringstack nbd export "
BURST_S = 1.0  # Seconds of allowance that may be used in one burst after an idle period.
NO_LIMITS = Limits()


def derive_secret(key: bytes, name: str) -> bytes:
    """Derive the 32-byte pre-shared key of an export from the installation key.

    The derived key therefore need not be stored.
    """
    return hmac.digest(key, SECRET_INFO + name.encode(), "sha256")


class TokenBucket:
    """A token bucket that works with any clock in seconds."""

    def __init__(self, rate: float, burst_s: float) -> None:
        self._rate = rate
        self._burst = rate * burst_s
        self._level = self._burst
        self._at_s: float | None = None

    def delay_s(self, amount: float, now_s: float) -> float:
        """Take `amount` tokens, going into debt if needed, and return seconds to wait."""
        if self._at_s is not None:
            self._level = min(self._burst, self._level + (now_s - self._at_s) * self._rate)
        self._at_s = now_s
        self._level -= amount
        return max(0.0, -self._level / self._rate)


class Throttle:
    """The token buckets of one attachment."""

    def __init__(self, limits: Limits) -> None:
        def bucket(rate: int) -> TokenBucket | None:
            return TokenBucket(rate, BURST_S) if rate else None

        self._operations = {
            False: (bucket(limits.read_iops), total := bucket(limits.total_iops)),
            True: (bucket(limits.write_iops), total),
        }
        self._bytes = {
            False: (bucket(limits.read_bytes), total_bytes_bucket := bucket(limits.total_bytes)),
            True: (bucket(limits.write_bytes), total_bytes_bucket),
        }

    def delay_s(self, *, writing: bool, byte_count: int, now_s: float) -> float:
        """Return how many seconds one request must wait."""
        waits = [0.0]
        waits += [bucket.delay_s(1, now_s) for bucket in self._operations[writing] if bucket]
        waits += [bucket.delay_s(byte_count, now_s) for bucket in self._bytes[writing] if bucket]
        return max(waits)


@dataclass(slots=True)
class Export:
    """A named disk that is served over NBD.

    `snapshots` maps snapshot names to positions in the volume's log. A client can query which
    blocks have changed since any of these snapshots.
    """

    name: str
    volume_id: str
    disk: Disk
    description: str = ""
    snapshots: Mapping[str, int] = field(default_factory=dict)
    limits: Limits = NO_LIMITS
    # Pre-shared key for TLS connections. If it is empty, none are possible.
    secret: bytes = b""
    _throttle: Throttle | None = None
    _holds: int = 0
    _writes_released: asyncio.Event = field(default_factory=asyncio.Event)
    _ended: asyncio.Event = field(default_factory=asyncio.Event)

    def set_limits(self, limits: Limits) -> None:
        """Set the rate limits for subsequent requests."""
        self.limits = limits
        self._throttle = None if limits == NO_LIMITS else Throttle(limits)

    def hold(self) -> None:
        """Block new writes until a matching call to `release`."""
        self._holds += 1
        self._writes_released.clear()

    def release(self) -> None:
        """Release one hold. Writes resume when no holds remain."""
        self._holds -= 1
        if self._holds == 0:
            self._writes_released.set()

    def end(self) -> None:
        """Mark the export as ended, which fails all requests that wait in `admit`."""
        self._ended.set()
        self._writes_released.set()

    @property
    def is_unrestricted(self) -> bool:
        """True if the export has no rate limit and its writes are not paused by `hold`."""
        return self._throttle is None and not self._holds

    async def admit(self, *, writing: bool, byte_count: int) -> None:
        """Wait until a request may run, or raise Unavailable if the export ends first."""
        while writing and self._holds and not self._ended.is_set():
            await self._writes_released.wait()
        if self._throttle is not None:
            now_s = asyncio.get_running_loop().time()
            wait_s = self._throttle.delay_s(writing=writing, byte_count=byte_count, now_s=now_s)
            if wait_s > 0:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(wait_s):
                        await self._ended.wait()
        if self._ended.is_set():
            raise Unavailable("Ended", f"{self.name} is no longer exported")
