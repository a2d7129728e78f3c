"""The block daemon's control socket: its RPC server and client."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec

from blockd.agent import wire
from blockd.agent.export_manager import ExportManager
from blockd.contract import ExportInfo, ExportRow, Limits
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import Full, RingstackError, Unavailable
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, Link, ServerConnection
from core.rpc.mtls import Trust
from core.rpc.wire_error import Failure, error_of, failure_of

log = logging.getLogger("ringstack.block")

CALL_TIMEOUT_S = 60.0
CONNECT_TIMEOUT_S = 5.0
RpcHandler = Callable[[Any], Awaitable[msgspec.Struct | None]]


class RpcServer:
    """RPC server for callers that have authenticated with the installation's key."""

    def __init__(self, env: Env, key: bytes, manager: ExportManager) -> None:
        self.frames = FrameServer(env, key, self.handle)
        self._tasks: set[asyncio.Task[None]] = set()
        self._manager = manager
        self._handlers: dict[int, tuple[type[msgspec.Struct] | None, RpcHandler]] = {
            wire.OPEN: (wire.OpenCall, self._open),
            wire.CLOSE: (wire.CloseCall, lambda call: manager.close(call.name)),
            wire.CLOSE_UNUSED: (wire.CloseCall, lambda call: manager.close_unused(call.name)),
            wire.FLUSH: (wire.FlushCall, lambda call: manager.flush(call.volume_ids)),
            wire.RESIZE: (wire.ResizeCall, lambda call: manager.resize(call.volume_id, call.size)),
            wire.SNAPSHOT: (wire.SnapshotCall, lambda call: manager.snapshot(call.pairs)),
            wire.RELAY: (wire.RelayCall, self._relay),
            wire.LIST: (None, self._list),
            wire.HOLD: (wire.HoldCall, self._hold),
            wire.RELEASE: (wire.HoldCall, self._release),
        }

    def handle(self, connection: ServerConnection, call: Frame) -> None:
        """Start a task that responds to one call."""
        task = asyncio.get_running_loop().create_task(self._dispatch(connection, call))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _dispatch(self, connection: ServerConnection, call: Frame) -> None:
        call_type, handler = self._handlers.get(call.operation, (None, None))
        if handler is None:
            connection.reply(call, wire.BAD)
            return
        try:
            argument = (
                None if call_type is None else msgspec.msgpack.decode(call.head, type=call_type)
            )
        except DECODE_ERRORS as error:
            log.warning("rejected a malformed call: %s", error)
            connection.reply(call, wire.BAD)
            return
        try:
            reply = await handler(argument)
        except (RingstackError, OSError) as error:
            failure = error if isinstance(error, RingstackError) else convert_os_error(error)
            head = msgspec.msgpack.encode(failure_of(failure))
            connection.reply(call, wire.FAILED, head)
            return
        connection.reply(call, wire.OK, b"" if reply is None else msgspec.msgpack.encode(reply))

    async def _open(self, call: wire.OpenCall) -> wire.OpenReply:
        return wire.OpenReply(await self._manager.open(call))

    async def _relay(self, call: wire.RelayCall) -> wire.OpenReply:
        return wire.OpenReply(await self._manager.relay(call))

    async def _hold(self, call: wire.HoldCall) -> None:
        self._manager.hold(call.volume_ids)

    async def _release(self, call: wire.HoldCall) -> None:
        self._manager.release(call.volume_ids)

    async def _list(self, call: None) -> wire.ListReply:
        del call
        return wire.ListReply(self._manager.rows())


def convert_os_error(error: OSError) -> RingstackError:
    """Log an OSError and convert it to an error that can be sent to the caller."""
    log.error("an RPC call failed: %s", error)
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return Full("NoRoom", "the node's local disk is full")
    return Unavailable("System", f"the operation failed on the node: {error.strerror or error}")


class DaemonExports:
    """An RPC client that implements `blockd.contract.Exports`.

    It connects to a block daemon, or to a node daemon that forwards the calls. `node` is the name
    of a remote node, which may be entirely unreachable.
    """

    def __init__(
        self, env: Env, address: str, key: bytes, *, trust: Trust | None = None, node: str = ""
    ) -> None:
        self._link = Link(env, address, key, trust=trust)
        self._node = node

    def start(self) -> None:
        """Start connecting."""
        self._link.start()

    def stop(self) -> None:
        """Close the connection."""
        self._link.close()

    async def open(
        self,
        volume_id: str,
        attachment_id: str,
        *,
        read_only: bool,
        limits: Limits,
        after: str = "",
        snapshot_id: str = "",
        time_us: int = 0,
    ) -> ExportInfo:
        """Export a volume, or a read-only view of it, for one attachment."""
        call = wire.OpenCall(
            attachment_id, volume_id, read_only, snapshot_id, time_us, limits, after
        )
        head = await self._call(wire.OPEN, call)
        return msgspec.msgpack.decode(head, type=wire.OpenReply).info

    async def relay(self, attachment_id: str, info: ExportInfo) -> ExportInfo:
        """Expose another node's export at a socket of this node."""
        head = await self._call(wire.RELAY, wire.RelayCall(attachment_id, info.host, info.port))
        return msgspec.msgpack.decode(head, type=wire.OpenReply).info

    async def close(self, attachment_id: str) -> None:
        """Close an attachment's export."""
        await self._call(wire.CLOSE, wire.CloseCall(attachment_id))

    async def close_unused(self, attachment_id: str) -> None:
        """Close an attachment's fenced export or unused relay."""
        await self._call(wire.CLOSE_UNUSED, wire.CloseCall(attachment_id))

    async def flush(self, volume_id: str) -> None:
        """Make the clients' writes to a volume durable."""
        await self._call(wire.FLUSH, wire.FlushCall((volume_id,)))

    async def snapshot_together(self, pairs: Sequence[tuple[str, str]]) -> None:
        """Snapshot several volumes at one consistent point.

        Each pair is (volume ID, snapshot ID).
        """
        await self._call(wire.SNAPSHOT, wire.SnapshotCall(tuple(pairs)))

    async def hold(self, volume_ids: Sequence[str]) -> None:
        """Block new writes to these volumes."""
        await self._call(wire.HOLD, wire.HoldCall(tuple(volume_ids)))

    async def release(self, volume_ids: Sequence[str]) -> None:
        """Resume the writes to these volumes that `hold` blocked."""
        await self._call(wire.RELEASE, wire.HoldCall(tuple(volume_ids)))

    async def resize(self, volume_id: str, size: int) -> None:
        """Grow a volume."""
        await self._call(wire.RESIZE, wire.ResizeCall(volume_id, size))

    async def rows(self) -> tuple[ExportRow, ...]:
        """Return the node's exports."""
        return msgspec.msgpack.decode(
            await self._call(wire.LIST, None), type=wire.ListReply
        ).exports

    def _daemon_unavailable(self) -> Unavailable:
        if self._node:
            return Unavailable("NoNode", f"node {self._node} does not respond")
        return Unavailable("NoBlockDaemon", "the block daemon of this node cannot be reached")

    async def _request(self, operation: int, head: bytes) -> Frame:
        """Send a call, and raise Unavailable if the remote node stops responding altogether.

        The kernel of a hung node keeps its connections open, so only a new handshake shows whether
        the node is frozen or the call is slow.
        """
        link = self._link
        if not self._node:
            return await link.request(operation, 0, head)
        request = asyncio.ensure_future(link.request(operation, 0, head))
        try:
            while not (await asyncio.wait([request], timeout=CONNECT_TIMEOUT_S))[0]:
                probe = Link(link.env, link.address, link.key, trust=link.trust)
                with contextlib.closing(probe):
                    if not await probe.wait_up(CONNECT_TIMEOUT_S) and not request.done():
                        raise self._daemon_unavailable()
            return request.result()
        finally:
            request.cancel()

    async def _call(self, operation: int, call: msgspec.Struct | None) -> bytes:
        head = b"" if call is None else msgspec.msgpack.encode(call)
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                if not self._link.up and not await self._link.wait_up(CONNECT_TIMEOUT_S):
                    raise self._daemon_unavailable()
                frame = await self._request(operation, head)
        except TimeoutError:
            raise Unavailable("NoBlockDaemon", "the block daemon does not respond") from None
        if frame.status == wire.OK:
            return frame.head
        if frame.status == wire.FAILED:
            raise error_of(msgspec.msgpack.decode(frame.head, type=Failure))
        raise Unavailable("NoBlockDaemon", "the connection to the block daemon was lost")
