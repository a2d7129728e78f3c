"""`meterd.contract.Measures` by way of the meter daemon's socket: for the API process, which does not calculate itself."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Sequence
from typing import Any
from weakref import WeakValueDictionary

import msgspec

from core.env import Env
from core.errors import Refused, Unavailable
from core.rpc.link import Link
from core.rpc.wire_error import Failure, error_of
from core.sql.fair_lock import ASKER
from meterd import wire
from meterd.contract import CALCULATED_AT_ONCE, Batch, SignedBatch

CALL_S = 70.0  # the daemon gives up before
CONNECT_S = 5.0
OWN_MAX = CALCULATED_AT_ONCE // 2  # calculations of one project at a time


class DaemonMeasures:
    """It connects at the first call, and again whenever the daemon has gone."""

    def __init__(self, env: Env, address: str, key: bytes) -> None:
        self._link = Link(env, address, key)
        self._places: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._tickets = itertools.count(1)
        self._answers: set[asyncio.Task[Any]] = set()

    def close(self) -> None:
        """Let go of the connection."""
        self._link.close()

    async def write(self, batch: Batch) -> None:
        """See the contract."""
        for body in wire.bodies(batch):
            await self._ask(wire.WRITE, body)

    async def forget(self, metric_ids: Sequence[str]) -> None:
        """See the contract."""
        await self._ask(wire.FORGET, wire.encode(list(metric_ids)))

    async def keep_signed(self, batch: SignedBatch) -> None:
        """See the contract."""
        await self._ask(wire.KEEP_SIGNED, wire.encode(batch))

    async def metric_ids(self, after: str = "", limit: int = 1000) -> list[str]:
        """See the contract."""
        found: list[str] = await self._ask(wire.METRIC_IDS, wire.encode(wire.Page(after, limit)))
        return found

    async def calculate(self, name: str, request: Any) -> Any:
        """See the contract. Who asks much at a time waits for himself, also until what he has given up has stopped."""
        asker, ticket = ASKER.get(), next(self._tickets)
        body = wire.encode(wire.Request(name, request, asker, ticket))
        own = self._places.setdefault(asker, asyncio.Semaphore(OWN_MAX))
        await self._connect()
        await own.acquire()
        answer = asyncio.create_task(self._ask(wire.CALCULATE, body))
        self._answers.add(answer)

        def ended(_: object) -> None:
            own.release()
            self._answers.discard(answer)
            if not answer.cancelled():
                answer.exception()  # nobody may be there to hear it

        answer.add_done_callback(ended)
        try:
            return await asyncio.shield(answer)
        except asyncio.CancelledError:
            self._link.tell(wire.GIVE_UP, 0, b"", wire.encode(ticket))
            raise

    async def _connect(self) -> None:
        if not self._link.up and not await self._link.wait_up(CONNECT_S):
            raise Unavailable("NoAnswer", "the meter daemon cannot be reached")

    async def _ask(self, operation: int, body: bytes) -> Any:
        """The answer to a call. Raises what the daemon raised, and Unavailable when it cannot be asked."""
        try:
            async with asyncio.timeout(CALL_S):
                await self._connect()
                rest, piece = await self._piece(operation, body)
                pieces = [piece]
                while rest:
                    rest, piece = await self._piece(wire.REST, wire.encode(rest))
                    pieces.append(piece)
        except TimeoutError:
            raise Unavailable("NoAnswer", "the meter daemon does not answer") from None
        return msgspec.msgpack.decode(pieces[0] if len(pieces) == 1 else b"".join(pieces))

    async def _piece(self, operation: int, body: bytes) -> tuple[int, bytes]:
        """One frame there and one back: the number of what follows, 0 for nothing, and what there is of the answer."""
        frame = await self._link.ask(operation, 0, b"", body)
        if frame.status == wire.FAILED:
            raise error_of(msgspec.msgpack.decode(frame.head, type=Failure))
        if frame.status == wire.BAD:
            raise Refused("BadCall", "the meter daemon does not understand the request")
        if frame.status != wire.OK:
            raise Unavailable("NoAnswer", "the meter daemon does not answer")
        return msgspec.msgpack.decode(frame.head, type=int), bytes(frame.body)
