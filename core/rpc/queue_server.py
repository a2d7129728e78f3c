"""Server side of `core.rpc.queue_client`, in the queue daemon and in the node daemon's relay."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from core import limits
from core.decoding import DECODE_ERRORS
from core.errors import RingstackError
from core.rpc import queue_wire as wire
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from core.rpc.queue_client import NotSent

log = logging.getLogger("ringstack.queue")

REMAINDER_TTL_S = 30.0  # How long the remainder of a long response is retained.

CallHandler = Callable[[wire.CallHead, bytes], Awaitable[tuple[wire.ReplyHead, bytes]]]


class QueueCalls:
    """A dispatcher that runs each call in a task.

    A call is cancelled when its caller cancels it or disconnects. `handler` raises `NotSent` for a
    call that had no effect.
    """

    def __init__(self, handler: CallHandler) -> None:
        self._handler = handler
        self._tasks: dict[tuple[ServerConnection, int], asyncio.Task[None]] = {}
        self._remainders: dict[tuple[ServerConnection, int], bytes] = {}
        self._is_draining = False

    def handle(self, connection: ServerConnection, frame: Frame) -> None:
        """Handle a frame whose operation is one of `queue_wire.OPERATIONS`."""
        try:
            if frame.operation != wire.CALL:
                self._continue_call(connection, frame, wire.decode_number(frame.head))
            elif self._is_draining:
                connection.reply(frame, wire.NOT_SERVED)
            else:
                self._start_call(connection, frame, wire.decode_call(frame.head))
        except DECODE_ERRORS as error:
            log.warning("rejected a malformed call: %s", error)
            connection.reply(frame, wire.NOT_SERVED)

    async def drain(self, timeout_s: float) -> None:
        """Reject new calls, and wait up to `timeout_s` for those in progress."""
        self._is_draining = True
        if self._tasks:
            await asyncio.wait(self._tasks.values(), timeout=timeout_s)

    def _start_call(self, connection: ServerConnection, frame: Frame, head: wire.CallHead) -> None:
        key = connection, frame.call
        connection.on_close = self._cancel_calls
        task = asyncio.create_task(self._serve(connection, frame, head, bytes(frame.body)))
        self._tasks[key] = task
        task.add_done_callback(lambda _: self._tasks.pop(key, None))

    def _continue_call(self, connection: ServerConnection, frame: Frame, number: int) -> None:
        remainder = self._remainders.pop((connection, number), None)
        if frame.operation == wire.CANCEL:
            if (task := self._tasks.get((connection, number))) is not None:
                task.cancel()
        elif remainder is None:
            connection.reply(frame, wire.FAILED)
        else:
            connection.reply(frame, wire.OK, b"", self._first_chunk(connection, number, remainder))

    def _cancel_calls(self, closed: ServerConnection) -> None:
        for (connection, _), task in self._tasks.items():
            if connection is closed:
                task.cancel()

    async def _serve(
        self, connection: ServerConnection, frame: Frame, head: wire.CallHead, body: bytes
    ) -> None:
        try:
            reply, data = await self._handler(head, body)
        except NotSent:
            connection.reply(frame, wire.NOT_SERVED)
        except RingstackError as error:
            log.warning("%s request %s failed: %s", head.api, head.request_id, error.message)
            connection.reply(frame, wire.FAILED)
        except Exception:
            log.exception("%s request %s failed", head.api, head.request_id)
            connection.reply(frame, wire.FAILED)
        else:
            chunk = self._first_chunk(connection, frame.call, data)
            connection.reply(frame, wire.OK, wire.encode(reply), chunk)

    def _first_chunk(self, connection: ServerConnection, number: int, data: bytes) -> bytes:
        """Return the part of a response that fits in a frame, and retain the remainder."""
        if len(data) > limits.FRAME_BYTES_MAX:
            key = connection, number
            self._remainders[key] = data[limits.FRAME_BYTES_MAX :]
            asyncio.get_running_loop().call_later(REMAINDER_TTL_S, self._remainders.pop, key, None)
        return data[: limits.FRAME_BYTES_MAX]
