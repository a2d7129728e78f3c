"""RPC server of the meter daemon, which maps frames to `telemetry.contract.Measures`."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec

from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import RingstackError, Unavailable
from core.fair_lock import REQUESTER, FairLock
from core.limits import FRAME_BYTES_MAX
from core.observability.damage import DAMAGE, TELEMETRY
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, ServerConnection
from core.rpc.wire_error import failure_of
from ringstack.services.telemetry import wire
from ringstack.services.telemetry.contract import (
    CONCURRENT_CALCULATIONS,
    Incoming,
    Measures,
    SignedBatch,
)

log = logging.getLogger("ringstack.meter")

CALL_TIMEOUT_S = 60.0
CONTINUATION_TTL_S = 30.0  # How long the remainder of a long reply is kept.
Operation = Callable[[Any], Awaitable[Any]]


class RpcServer:
    """RPC handler for callers that authenticated with the installation key.

    `open_measures` returns the measures store, and may be slow on its first call.
    """

    def __init__(self, env: Env, key: bytes, open_measures: Callable[[], Measures]) -> None:
        self.frames = FrameServer(env, key, self.handle)
        self._open_measures = open_measures
        self._tasks: set[asyncio.Task[None]] = set()
        self._numbers = itertools.count(1)
        self._continuations: dict[int, memoryview] = {}
        self._slots = FairLock(CONCURRENT_CALCULATIONS)
        # Keyed by connection and ticket.
        self._deadlines: dict[tuple[ServerConnection, int], asyncio.Timeout] = {}
        self._operations: Mapping[int, tuple[Any, Operation]] = {
            wire.WRITE: (dict[str, Incoming], lambda batch: open_measures().write(batch)),
            wire.DELETE: (list[str], lambda metric_ids: open_measures().delete(metric_ids)),
            wire.STORE_SIGNED: (SignedBatch, lambda batch: open_measures().store_signed(batch)),
            wire.METRIC_IDS: (wire.Page, lambda p: open_measures().metric_ids(p.after, p.limit)),
            wire.CALCULATE: (wire.Request, self._calculate),
        }

    def handle(self, connection: ServerConnection, call: Frame) -> None:
        """Start a task that replies to one frame."""
        task = asyncio.get_running_loop().create_task(self._dispatch(connection, call))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _calculate(self, call: wire.Request) -> Any:
        REQUESTER.set(call.requester)
        async with self._slots:
            return await self._open_measures().calculate(call.name, call.request)

    def _cancel_calculation(self, connection: ServerConnection, ticket: int) -> None:
        """Cancel a running calculation by making its timeout expire immediately."""
        deadline = self._deadlines.get((connection, ticket))
        if deadline is not None and not deadline.expired():
            deadline.reschedule(0)

    async def _dispatch(self, connection: ServerConnection, call: Frame) -> None:
        try:
            if call.operation == wire.CONTINUE:
                number = msgspec.msgpack.decode(call.body, type=int)
                self._reply(connection, call, self._continuations.pop(number, None))
                return
            if call.operation == wire.CANCEL:
                self._cancel_calculation(connection, msgspec.msgpack.decode(call.body, type=int))
                connection.reply(call, wire.OK)
                return
            kind, operation = self._operations[call.operation]
            argument = msgspec.msgpack.decode(call.body, type=kind)
        except (*DECODE_ERRORS, KeyError) as error:
            log.warning("rejected a malformed call: %s", error)
            connection.reply(call, wire.MALFORMED)
            return
        ticket = (connection, argument.ticket if isinstance(argument, wire.Request) else 0)
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S) as self._deadlines[ticket]:
                with DAMAGE.watch(TELEMETRY):
                    reply = msgspec.msgpack.encode(await operation(argument))
        except RingstackError as error:
            self._reply_error(connection, call, error)
        except TimeoutError:
            self._reply_error(connection, call, Unavailable("TooSlow", "the request timed out"))
        except Exception:
            log.exception("an RPC call failed")
            failure = Unavailable("Failed", "internal error in the meter daemon")
            self._reply_error(connection, call, failure)
        else:
            self._reply(connection, call, memoryview(reply))
        finally:
            self._deadlines.pop(ticket, None)

    @staticmethod
    def _reply_error(connection: ServerConnection, call: Frame, error: RingstackError) -> None:
        connection.reply(call, wire.FAILED, msgspec.msgpack.encode(failure_of(error)))

    def _reply(self, connection: ServerConnection, call: Frame, reply: memoryview | None) -> None:
        """Send as much of a reply as fits in one frame.

        The remainder is stored for `CONTINUATION_TTL_S` seconds, so that the client can fetch it
        with further calls. If `reply` is None, the client requested a remainder that is no longer
        stored, and receives Unavailable.
        """
        if reply is None:
            failure = Unavailable("Gone", "the remainder of the response has expired")
            self._reply_error(connection, call, failure)
            return
        number = 0
        if len(reply) > FRAME_BYTES_MAX:
            number = next(self._numbers)
            self._continuations[number] = reply[FRAME_BYTES_MAX:]
            loop = asyncio.get_running_loop()
            loop.call_later(CONTINUATION_TTL_S, self._continuations.pop, number, None)
        head = msgspec.msgpack.encode(number)
        connection.reply(call, wire.OK, head, reply[:FRAME_BYTES_MAX])
