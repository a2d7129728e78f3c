"""Internal server that streams revocations to other processes and serves lookups.

A follower's long poll returns as soon as a transaction with revocations commits. With PostgreSQL,
other API processes may also write, so the table is polled twice a second as well.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

import msgspec

from authd import revocations
from authd.service import Service
from core.auth import identity_wire as wire
from core.decoding import DECODE_ERRORS
from core.errors import Refused, Unavailable
from core.rpc.frame import Frame
from core.rpc.link import FrameHandler, FrameServer, ServerConnection

log = logging.getLogger("ringstack.authd")

POLL_INTERVAL_S = 0.5

Lookup = Callable[[bytes], Awaitable[msgspec.Struct | None]]


class RevocationFeed:
    """Internal RPC server from which other daemons fetch token revocations by long polling.

    It also serves the identity lookups in `lookups`, which maps operation codes to handlers.
    """

    def __init__(self, service: Service, key: bytes, lookups: dict[int, Lookup]) -> None:
        self._service = service
        self._lookups = lookups
        # Additional handlers on this socket, by operation code.
        self.extra_handlers: dict[int, FrameHandler] = {}
        self._server = FrameServer(service.env, key, self._handle)
        self._new_events = asyncio.Event()
        self._last_announced = 0  # Number of the last revocation announced to waiters.
        self._tasks: set[asyncio.Task[None]] = set()
        service.database.commit_hooks.append(self._on_commit)

    async def listen(self, address: str) -> None:
        """Start serving at an address."""
        await self._server.listen(address)
        if not self._service.database.sqlite:
            self._spawn(self._poll_database())

    def close(self) -> None:
        """Stop serving."""
        self._server.close()
        for task in self._tasks:
            task.cancel()

    async def _on_commit(self) -> None:
        """Wake the clients that are long-polling if a database commit added revocations."""
        if self._service.revoked.last != self._last_announced:
            self._last_announced = self._service.revoked.last
            wakeup, self._new_events = self._new_events, asyncio.Event()
            wakeup.set()

    async def _poll_database(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            try:
                await revocations.load_new(self._service.database, self._service.revoked)
            except Unavailable:  # The error has already been logged.
                continue
            await self._on_commit()

    def _handle(self, connection: ServerConnection, frame: Frame) -> None:
        handler = self.extra_handlers.get(frame.operation)
        if handler is not None:
            handler(connection, frame)
            return
        self._spawn(self._dispatch(connection, frame))

    def _spawn(self, coroutine: Awaitable[None]) -> None:
        task = asyncio.ensure_future(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _dispatch(self, connection: ServerConnection, frame: Frame) -> None:
        try:
            if frame.operation == wire.EVENTS:
                call = msgspec.msgpack.decode(frame.head, type=wire.EventsCall)
                reply: msgspec.Struct | None = await self._events(call)
            else:
                reply = await self._lookups[frame.operation](frame.head)
        except (*DECODE_ERRORS, KeyError):
            connection.reply(frame, wire.BAD)
        except Refused:
            connection.reply(frame, wire.ABSENT)
        except Unavailable:
            connection.reply(frame, wire.FAILED)
        except Exception:
            log.exception("revocation feed operation %d failed", frame.operation)
            connection.reply(frame, wire.FAILED)
        else:
            if reply is None:
                connection.reply(frame, wire.ABSENT)
            else:
                connection.reply(frame, wire.OK, msgspec.msgpack.encode(reply))

    async def _events(self, call: wire.EventsCall) -> wire.EventsReply:
        """Return new revocations, waiting up to the poll timeout if there are none."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + (wire.POLL_S if call.wait else 0)
        while True:
            wakeup = self._new_events
            async with self._service.database.read() as db:
                new_events = await revocations.list_after(db, call.after)
            # The follower trusts later lookups to reflect these events (`authd.token.key_reserve`).
            if new_events and new_events[-1].number > self._service.revoked.last:
                await revocations.load_new(self._service.database, self._service.revoked)
            remaining_s = deadline - loop.time()
            if new_events or remaining_s <= 0:
                synced = len(new_events) < revocations.BATCH_SIZE
                events = tuple((e.number, e.kind, e.key, e.until_us) for e in new_events)
                return wire.EventsReply(events, synced)
            try:
                async with asyncio.timeout(remaining_s):
                    await wakeup.wait()
            except TimeoutError:
                continue
