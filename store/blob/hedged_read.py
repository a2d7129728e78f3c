"""Hedged read of one piece: replicas are tried in turn, overlapping slow ones."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from core import checksum
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt, Unavailable
from core.rpc.frame import Frame
from objectd import wire
from store.cluster import Cluster, Target
from store.device_health import DeviceHealth

HEDGE_S = 0.15  # A slower read also goes to another replica.
# Hedge delay when no client is waiting, where a second request would only add load.
BACKGROUND_HEDGE_S = 2.0
READ_TIMEOUT_S = 15.0


def hedge_delay_s(cluster: Cluster) -> float:
    """Return the seconds that a read waits before also trying another replica."""
    return BACKGROUND_HEDGE_S if cluster.background else HEDGE_S


class HedgedRead:
    """A read that tries replicas in turn, overlapping slow ones, until one verifies."""

    def __init__(
        self,
        candidates: Iterator[Target],
        head: bytes,
        health: DeviceHealth,
        hedge_s: float = HEDGE_S,
    ) -> None:
        self._candidates = candidates
        self._head = head
        self._health = health
        self._hedge_s = hedge_s
        self._loop = asyncio.get_running_loop()
        # None means that no replica is valid. A stored exception would keep its frames and their
        # data in memory.
        self._future: asyncio.Future[Frame | None] = self._loop.create_future()
        self._in_flight = 0
        self._corrupt = False
        self._calls: list[tuple[Target, int]] = []
        self._timer: asyncio.TimerHandle | None = None

    async def run(self) -> Frame:
        """Return the first response that verifies."""
        timeout = self._loop.call_later(READ_TIMEOUT_S, self._expire)
        self._try_next()
        try:
            frame = await self._future
            if frame is None:
                raise no_copy_error(is_corrupt=self._corrupt)
            return frame
        finally:
            timeout.cancel()
            if self._timer is not None:
                self._timer.cancel()
            for target, number in self._calls:
                target.bulk.abandon(number)

    def _try_next(self) -> None:
        if self._future.done():
            return
        if self._timer is not None:
            self._timer.cancel()
        target = next(self._candidates, None)
        if target is None:
            if not self._in_flight:
                self._expire()
            return
        self._in_flight += 1
        self._timer = self._loop.call_later(self._hedge_s, self._on_slow, target)

        def reply(frame: Frame) -> None:
            self._on_reply(target, frame)

        number = target.bulk.call(wire.GET_BLOB, target.device, self._head, b"", reply)
        self._calls.append((target, number))

    def _on_slow(self, target: Target) -> None:
        """Mark the device as slow and try the next replica concurrently."""
        self._health.mark_slow(target.device, self._loop.time())
        self._try_next()

    def _on_reply(self, target: Target, frame: Frame) -> None:
        self._in_flight -= 1
        self._health.mark_responsive(target.device)
        if self._future.done():
            return
        if frame.status == wire.OK and self._verifies(frame):
            self._future.set_result(frame)
            return
        self._corrupt = self._corrupt or frame.status in {wire.OK, wire.CORRUPT}
        self._try_next()

    @staticmethod
    def _verifies(frame: Frame) -> bool:
        try:
            reply = wire.decode_blob_bytes(frame.head)
        except DECODE_ERRORS:
            return False
        return checksum.sums_match(frame.body, reply.sums)

    def _expire(self) -> None:
        """End the read without a result."""
        if not self._future.done():
            self._future.set_result(None)


def no_copy_error(*, is_corrupt: bool) -> Exception:
    """Return the error for unreadable data.

    `is_corrupt` means that a replica was found but failed verification.
    """
    if is_corrupt:
        return Corrupt("NoGoodCopy", "every copy of this data failed verification")
    return Unavailable("NoCopy", "no copy of this data can be reached")
