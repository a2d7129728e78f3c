"""Client of the meter daemon that implements `telemetry.contract.Measures`.

The API process uses it so that it never runs calculations itself.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Sequence
from typing import Any
from weakref import WeakValueDictionary

import msgspec

from core.env import Env
from core.errors import Refused, Unavailable
from core.fair_lock import REQUESTER
from core.rpc.link import Link
from core.rpc.wire_error import Failure, error_of
from ringstack.services.telemetry import wire
from ringstack.services.telemetry.contract import CONCURRENT_CALCULATIONS, Batch, SignedBatch

CALL_TIMEOUT_S = 70.0  # Longer than the daemon's own timeout.
CONNECT_S = 5.0
PER_PROJECT_MAX = CONCURRENT_CALCULATIONS // 2  # Concurrent calculations per project.


class DaemonMeasures:
    """Meter daemon client that connects on first use and reconnects when needed."""

    def __init__(self, env: Env, address: str, key: bytes) -> None:
        self._link = Link(env, address, key)
        self._slots: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._tickets = itertools.count(1)
        self._pending_calls: set[asyncio.Task[Any]] = set()

    def close(self) -> None:
        """Close the connection."""
        self._link.close()

    async def write(self, batch: Batch) -> None:
        for body in wire.split_into_bodies(batch):
            await self._call(wire.WRITE, body)

    async def delete(self, metric_ids: Sequence[str]) -> None:
        await self._call(wire.DELETE, wire.encode(list(metric_ids)))

    async def store_signed(self, batch: SignedBatch) -> None:
        await self._call(wire.STORE_SIGNED, wire.encode(batch))

    async def metric_ids(self, after: str = "", limit: int = 1000) -> list[str]:
        ids: list[str] = await self._call(wire.METRIC_IDS, wire.encode(wire.Page(after, limit)))
        return ids

    async def calculate(self, name: str, request: Any) -> Any:
        """Run a calculation in the daemon, with at most `PER_PROJECT_MAX` per project at a time.

        A cancelled calculation holds its slot until it has stopped.
        """
        requester, ticket = REQUESTER.get(), next(self._tickets)
        body = wire.encode(wire.Request(name, request, requester, ticket))
        project_slots = self._slots.setdefault(requester, asyncio.Semaphore(PER_PROJECT_MAX))
        await self._connect()
        await project_slots.acquire()
        call_task = asyncio.create_task(self._call(wire.CALCULATE, body))
        self._pending_calls.add(call_task)

        def ended(_: object) -> None:
            project_slots.release()
            self._pending_calls.discard(call_task)
            if not call_task.cancelled():
                # Retrieve the exception, as the caller may have been cancelled.
                call_task.exception()

        call_task.add_done_callback(ended)
        try:
            return await asyncio.shield(call_task)
        except asyncio.CancelledError:
            self._link.notify(wire.CANCEL, 0, b"", wire.encode(ticket))
            raise

    async def _connect(self) -> None:
        if not self._link.up and not await self._link.wait_up(CONNECT_S):
            raise Unavailable("NoAnswer", "the meter daemon cannot be reached")

    async def _call(self, operation: int, body: bytes) -> Any:
        """Call the daemon and return the decoded reply.

        Raises the daemon's error, or Unavailable if the daemon is unreachable.
        """
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                await self._connect()
                continuation, chunk = await self._exchange_frame(operation, body)
                chunks = [chunk]
                while continuation:
                    continuation, chunk = await self._exchange_frame(
                        wire.CONTINUE, wire.encode(continuation)
                    )
                    chunks.append(chunk)
        except TimeoutError:
            raise Unavailable("NoAnswer", "the meter daemon did not respond in time") from None
        return msgspec.msgpack.decode(chunks[0] if len(chunks) == 1 else b"".join(chunks))

    async def _exchange_frame(self, operation: int, body: bytes) -> tuple[int, bytes]:
        """Send one request frame to the meter daemon and return (continuation number, data).

        A reply that exceeds one frame arrives in parts. The continuation number requests the next
        part, and is 0 if the reply is complete.
        """
        frame = await self._link.request(operation, 0, b"", body)
        if frame.status == wire.FAILED:
            raise error_of(msgspec.msgpack.decode(frame.head, type=Failure))
        if frame.status == wire.MALFORMED:
            raise Refused("BadCall", "the meter daemon rejected the request as malformed")
        if frame.status != wire.OK:
            raise Unavailable("NoAnswer", "the meter daemon failed to process the request")
        return msgspec.msgpack.decode(frame.head, type=int), bytes(frame.body)
