"""RPC handlers that query index ranges: listings, statistics, expiry and pending changes."""

from __future__ import annotations

import asyncio

import msgspec

from core.errors import Corrupt
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import change_wire, wire
from objectd.device import Device
from objectd.index import rows
from objectd.index.listing import Pager
from objectd.index.listing_cache import PageCache
from objectd.rpc.blobs import Spawn
from objectd.rpc.registers import RegisterCalls, resume_after_write
from objectd.rpc.ring import RingCalls


class RangeCalls:
    """Handlers for range queries, with a cache of listing pages."""

    def __init__(self, ring: RingCalls, registers: RegisterCalls, spawn: Spawn) -> None:
        self._ring = ring
        self._registers = registers
        self._spawn = spawn
        self._pages = PageCache()
        self.operations = {
            wire.LIST: self._list,
            wire.STATS: self._stats,
            wire.EXPIRED: self._expired,
            wire.PENDING_CHANGES: self._pending_changes,
        }

    def _list(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_list(call.head)
        if self._ring.reject_misplaced(connection, call, message.range_id, message.config):
            return
        if self._registers.reject_stale(device, connection, call, message.range_id, message.stage):
            return
        if message.fences and not self._is_fenced(device, connection, call, message):
            return
        page = self._cached_page(device, message)
        if page is not None:
            _reply_page(connection, call, message, page)
            return
        pager = Pager(
            msgspec.structs.replace(message, cached_digest=b""),
            device=device.identity.device,
            gaps=device.listing_gaps,
        )
        version = _version(device, message)
        page = pager.step(device.index)
        if page is None:
            self._spawn(self._continue_list(device, connection, call, pager, version))
            return
        self._pages.put(_page_key(device, message), version, page)
        _reply_page(connection, call, message, page)

    def _is_fenced(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        message: wire.ListCall | change_wire.PendingCall,
    ) -> bool:
        """Return True if the call's stage is durable. Otherwise write it, and repeat the call."""
        retry = resume_after_write(self.operations[call.operation], device, connection, call)
        return self._registers.has_reached(device, message.range_id, message.stage, 0, retry)

    async def _continue_list(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        pager: Pager,
        version: tuple[bytes, bytes],
    ) -> None:
        """Continue a scan through many tombstones, yielding between steps.

        `version` is the range's version before the first step.
        """
        message, page = wire.decode_list(call.head), None
        try:
            while page is None:
                await asyncio.sleep(0)
                page = pager.step(device.index)
        except Corrupt as error:
            device.on_index_corrupt(error)
            connection.reply(call, wire.FAILED)
            return
        if version == _version(device, message):
            self._pages.put(_page_key(device, message), version, page)
        _reply_page(connection, call, message, page)

    def _cached_page(self, device: Device, message: wire.ListCall) -> bytes | None:
        """Return the cached page if its range is unchanged, otherwise None.

        A page cached without rows is returned only if the caller needs no rows.
        """
        version = _version(device, message)
        full = msgspec.structs.replace(message, digest_only=False)
        page = self._pages.get(_page_key(device, full), version)
        if page is not None:
            return page
        bare = msgspec.structs.replace(message, digest_only=True)
        page = self._pages.get(_page_key(device, bare), version)
        if (
            page is None
            or message.digest_only
            or message.cached_digest == wire.digest_of_page(page)
        ):
            return page
        return None

    def _stats(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_stats_call(call.head)
        range_stats = []
        if len(message.configs) != len(message.range_ids):
            connection.reply(call, wire.BAD)
            return
        for range_id, config in zip(message.range_ids, message.configs, strict=True):
            if self._ring.reject_misplaced(connection, call, range_id, config):
                return
            row = device.stats(range_id)
            range_stats.append(
                wire.RangeStats(
                    row.live_count,
                    row.size_bytes,
                    row.digest,
                    row.top,
                    row.stage,
                    row.stored_count,
                    row.floor,
                )
            )
        connection.reply(call, wire.OK, b"", wire.encode(range_stats))

    def _expired(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_expired_call(call.head)
        end = rows.EXPIRY_TABLE + message.before_s.to_bytes(8, "big")
        _reply_rows(device, connection, call, rows.EXPIRY_TABLE + message.after, end, message.limit)

    def _pending_changes(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = change_wire.decode_pending_call(call.head)
        range_id, stage = message.range_id, message.stage
        if range_id and (
            self._ring.reject_misplaced(connection, call, range_id, message.config)
            or self._registers.reject_stale(device, connection, call, range_id, stage)
            or not self._is_fenced(device, connection, call, message)
        ):
            return
        start = rows.PENDING_TABLE + (message.after or range_id)
        end = rows.PENDING_TABLE + range_id + b"\xff" * 24
        _reply_rows(device, connection, call, start, end, message.limit)


def _reply_rows(
    device: Device, connection: ServerConnection, call: Frame, start: bytes, end: bytes, limit: int
) -> None:
    """Reply with the registers to which the entries of the expiry or change table refer."""
    offset = 9 if start.startswith(rows.EXPIRY_TABLE) else 1  # Of the range ID in each key.
    listed: list[wire.ExpiredRow] = []
    cursor = b""
    for key, _ in device.index.scan(start, end):
        if len(listed) >= limit:
            cursor = key[1:]
            break
        range_id = key[offset : offset + wire.RANGE_BYTES]
        value = device.index.get(rows.REGISTER_TABLE + key[offset:])
        if value is None:
            continue
        row = rows.unpack_register(value)
        name = row.name or key[offset + wire.RANGE_BYTES :]
        listed.append(wire.ExpiredRow(range_id, name, row.ballot, device.stats(range_id).stage))
    connection.reply(call, wire.OK, cursor, wire.encode(listed))


def _version(device: Device, message: wire.ListCall) -> tuple[bytes, bytes]:
    """Return a value that changes with every record written to a range."""
    stats = device.stats(message.range_id)
    return stats.digest, stats.top


def _page_key(device: Device, message: wire.ListCall) -> bytes:
    page_request = msgspec.structs.replace(message, cached_digest=b"")
    return device.identity.device.to_bytes(4, "big") + wire.encode(page_request)


def _reply_page(
    connection: ServerConnection, call: Frame, message: wire.ListCall, page: bytes
) -> None:
    """Send a page, omitting its rows if the caller needs only the digest."""
    if message.digest_only or message.cached_digest == wire.digest_of_page(page):
        page = wire.without_rows(page)
    connection.reply(call, wire.OK, b"", page)
