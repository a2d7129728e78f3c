"""Repair of a device's registers from its peers after missed writes.

Two replicas with the same range digest hold the same data. Otherwise their rows (names and ballots,
including tombstones) are compared.

A record with a higher ballot on the peer is sent to the device as chosen, once a majority is known
to hold it. A chosen record may be learned despite any promise, because every later round sees it
anyway. A record without a majority is settled by its own round, like any read.

Replicas of a range that is being written always differ. Comparing a large one by name continuously
would halve its write speed, so comparison may use only 0.5% of the time.
"""

from __future__ import annotations

import asyncio

from core.ballot import ZERO
from core.errors import Unavailable
from core.rpc.frame import Frame
from objectd import maintenance_wire, wire
from store.cluster import Cluster, Target
from store.register.register_types import Register
from store.register.registers import Registers
from store.repair.peers import (
    call_for_body,
    call_with_timeout,
    newest_common_floor,
    share_generation,
)
from store.repair.throttle import Throttle

RANGES_PAGE = 1000
ROWS_PAGE = 250  # The device serves no other request while it lists a page.
ROW_BYTES = 160  # Throttle cost of a row. A hundred rows cost as much as one small copy.
COPY_CONCURRENCY = 32  # Registers of one range copied concurrently.
RANGE_CONCURRENCY = 8
PAUSE_FACTOR = 200  # Pause after a comparison by name, as a multiple of its duration.
PAUSE_S_MAX = 600.0
RECHECK_S = 0.2  # Delay used to detect whether a range is being written.

PAGE = wire.page_decoder(object)

# Time when a range that is being written may next be compared by name, keyed by device, peer and
# range.
CompareSchedule = dict[tuple[int, int, bytes], float]


class RegisterRepair:
    """Repair of one device's registers from one peer at a time.

    Pass the same `compared` schedule to every repair pass, so that large ranges that are being
    written are not rescanned each time.
    """

    def __init__(
        self,
        cluster: Cluster,
        registers: Registers,
        throttle: Throttle,
        compared: CompareSchedule | None = None,
    ) -> None:
        self._cluster = cluster
        self._registers = registers
        self._throttle = throttle
        self._compared: CompareSchedule = {} if compared is None else compared
        now_s = asyncio.get_running_loop().time()
        for key in [key for key, due_s in self._compared.items() if due_s <= now_s]:
            del self._compared[key]
        self.copied = 0

    async def pull_partition(self, device: Target, peer: Target, partition: int) -> None:
        """Update every range of a partition on `device` from `peer`.

        Raises:
            Unavailable: One of the devices stops responding.
        """
        after = b""
        while True:
            head = wire.encode(maintenance_wire.RangesCall(after, RANGES_PAGE, partition))
            page = maintenance_wire.decode_ranges(
                await call_for_body(peer.link, wire.RANGES, peer.device, head)
            )
            await self._compare(device, peer, page)
            if len(page) < RANGES_PAGE:
                return
            after = page[-1].range_id

    async def relearn(self, device: Target, lost: maintenance_wire.LostRegister) -> None:
        """Replace a register that is damaged on `device`. May raise Unavailable."""
        best: tuple[bytes, Target] | None = None
        register = Register(lost.range_id, lost.name, wire.ANY_STAGE)
        for peer in self._cluster.index_replicas(lost.range_id).targets:
            if peer.device == device.device:
                continue
            try:
                state = wire.decode_replica_state(
                    (await self._read(peer, register, wire.WANT_BALLOT)).head
                )
            except Unavailable:
                continue  # The other peers may be enough.
            if best is None or state.ballot > best[0]:
                best = state.ballot, peer
        if best is not None:
            stats = wire.encode(wire.StatsCall([lost.range_id], [wire.ANY_CONFIG]))
            body = await call_for_body(best[1].link, wire.STATS, best[1].device, stats)
            register = register._replace(stage=wire.decode_stats(body)[0].stage)
            if best[0] == ZERO:
                # No other replica has a record. It was never chosen, or was a tombstone that all
                # have reclaimed.
                self.copied += 1
                await self._registers.renew(register)
                return
            await self._copy(device, best[1], register, damaged=True)

    async def _compare(
        self, device: Target, peer: Target, peer_rows: list[maintenance_wire.RangeRow]
    ) -> None:
        if not peer_rows:
            return
        head = wire.encode(
            wire.StatsCall([row.range_id for row in peer_rows], [wire.ANY_CONFIG] * len(peer_rows))
        )
        local_rows = wire.decode_stats(
            await call_for_body(device.link, wire.STATS, device.device, head)
        )
        differing = []
        for local_row, row in zip(local_rows, peer_rows, strict=True):
            is_retired = wire.RETIRED_STAGE in {row.stage, local_row.stage}
            # Repeating the fence of a retired range restarts an interrupted purge.
            if row.stage > local_row.stage or (is_retired and local_row.stored_count):
                fence = wire.encode(
                    wire.Fence(row.range_id, max(row.stage, local_row.stage), wire.ANY_CONFIG)
                )
                await call_for_body(device.link, wire.FENCE, device.device, fence)
            if row.floor > local_row.floor:
                is_moving = len(self._cluster.index_replicas(row.range_id).majority.sets) > 1
                common_floor = b"" if is_moving else newest_common_floor([row.floor])
                floor = wire.encode(
                    maintenance_wire.Floor(row.range_id, wire.ANY_CONFIG, row.floor, common_floor)
                )
                await call_for_body(device.link, wire.FLOOR, device.device, floor)
            if row.digest != local_row.digest and not is_retired:
                differing.append(row)
        differing = await self._filter_due(device, peer, differing)
        for start in range(0, len(differing), RANGE_CONCURRENCY):
            batch = differing[start : start + RANGE_CONCURRENCY]
            await asyncio.gather(*(self._pull_range(device, peer, row) for row in batch))

    async def _filter_due(
        self, device: Target, peer: Target, differing: list[maintenance_wire.RangeRow]
    ) -> list[maintenance_wire.RangeRow]:
        """Filter out ranges that were compared recently and are still being written."""
        recent = [
            row for row in differing if (device.device, peer.device, row.range_id) in self._compared
        ]
        if not recent:
            return differing
        await asyncio.sleep(RECHECK_S)
        call = wire.StatsCall([row.range_id for row in recent], [wire.ANY_CONFIG] * len(recent))
        latest_stats = wire.decode_stats(
            await call_for_body(peer.link, wire.STATS, peer.device, wire.encode(call))
        )
        written = {
            row.range_id
            for row, latest in zip(recent, latest_stats, strict=True)
            if latest.digest != row.digest
        }
        return [row for row in differing if row.range_id not in written]

    async def _pull_range(
        self, device: Target, peer: Target, peer_range: maintenance_wire.RangeRow
    ) -> None:
        range_id = peer_range.range_id
        marker = b""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        while True:
            peer_page = await self._list_page(peer, range_id, marker)
            last = peer_page.rows[-1].name.encode() if peer_page.rows else b""
            lagging: list[Register] = []
            if (
                await self._list_page(device, range_id, marker, digest_only=True)
            ).digest != peer_page.digest:
                beyond = last + b"\0" if peer_page.truncated else b""
                local_page = await self._list_page(device, range_id, marker, beyond)
                local_ballots = {
                    row.name: row.ballot for row in local_page.rows if not row.flags & wire.DAMAGED
                }
                lagging = [
                    Register(range_id, row.name.encode(), peer_range.stage)
                    for row in peer_page.rows
                    if row.ballot > local_ballots.get(row.name, ZERO)
                    and not row.flags & wire.DAMAGED
                ]
            for start in range(0, len(lagging), COPY_CONCURRENCY):
                copying = [
                    self._copy(device, peer, register)
                    for register in lagging[start : start + COPY_CONCURRENCY]
                ]
                await asyncio.gather(*copying)
            if not peer_page.truncated:
                break
            marker = last
        pause_s = min(PAUSE_S_MAX, PAUSE_FACTOR * (loop.time() - began_s))
        self._compared[device.device, peer.device, range_id] = loop.time() + pause_s

    async def _list_page(
        self,
        target: Target,
        range_id: bytes,
        marker: bytes,
        end_marker: bytes = b"",
        *,
        digest_only: bool = False,
    ) -> wire.Page[object]:
        """List names after `marker`, up to `end_marker` or one page.

        With `digest_only`, fetch only their digest.
        """
        call = wire.ListCall(
            range_id,
            wire.ANY_STAGE,
            wire.ANY_CONFIG,
            b"",
            b"",
            marker,
            end_marker,
            ROWS_PAGE if not end_marker else 10 * ROWS_PAGE,
            reverse=False,
            digest_only=digest_only,
            dead=True,
        )
        body = await call_for_body(target.link, wire.LIST, target.device, wire.encode(call))
        page: wire.Page[object] = PAGE.decode(body)
        await self._throttle.spend(len(page.rows) * ROW_BYTES, registers=True)
        return page

    async def _copy(
        self, device: Target, peer: Target, register: Register, *, damaged: bool = False
    ) -> None:
        """Copy the peer's record to the device, if a majority of replicas has accepted it.

        Without such a majority, run a CASPaxos round that rewrites the current record on the
        replicas. `damaged` means that the device accepted a record, possibly this one, that it can
        no longer read.

        Raises:
            Unavailable: A replica does not respond, or the device has failed.
        """
        range_id, name = register.range_id, register.name
        frame = await self._read(peer, register, wire.WANT_ALL)
        state = wire.decode_replica_state(frame.head)
        if state.ballot == ZERO or wire.digest_of(frame.body) != state.digest:
            return
        await self._throttle.spend(len(frame.body), registers=True)
        floor = await self._floor_if_chosen(register, state, None if damaged else device, peer)
        if floor is None:
            self.copied += 1
            await self._registers.renew(register)
            return
        accept = wire.Accept(
            range_id,
            name,
            state.ballot,
            state.flags,
            state.size,
            state.expires_s,
            state.digest,
            state.summary_bytes,
            state.meta_bytes,
            chosen=True,
            floor=floor,
            basis=state.generation,
        )
        head, body = wire.encode(accept), bytes(frame.body)
        reply = await call_with_timeout(device.link, wire.ACCEPT, device.device, head, body)
        if reply.status == wire.FAILED:  # Counting this as progress would repeat the pass at once.
            raise Unavailable("DeviceFailed", f"device {device.device} is read-only")
        self.copied += 1
        if reply.status != wire.REFUSED:
            return
        if damaged and wire.decode_rejection(reply.head).ballot > state.ballot:
            # Only this device accepted the damaged record, whose ballot blocks every copy.
            await self._registers.renew(register)
        else:  # Unless the device has something newer, the next pass retries the copy.
            await share_generation(device, peer)

    async def _floor_if_chosen(
        self, register: Register, state: wire.ReplicaState, lagging: Target | None, peer: Target
    ) -> bytes | None:
        """Return the range floor if a majority accepted this exact record, else None.

        Raises:
            Unavailable: A silent replica prevents a decision.
        """
        targets, majority, _ = self._cluster.index_replicas(register.range_id)
        holders, floor, silent = [], state.floor, False
        for position, other in enumerate(targets):
            if lagging is not None and other.device == lagging.device:
                continue
            if other.device != peer.device:
                try:
                    other_state = await self._accepted_state(other, register)
                except Unavailable:
                    silent = True
                    continue
                if other_state.ballot != state.ballot:
                    continue
                floor = min(floor, other_state.floor)
            holders.append(position)
        if majority.is_met_by(holders):
            return floor
        if silent:
            raise _no_response_error()
        return None

    async def _accepted_state(self, target: Target, register: Register) -> wire.ReplicaState:
        """Return a replica's last accepted state, even if its record is now corrupt.

        Raises:
            Unavailable: The replica does not respond.
        """
        frame = await _send_read(target, register, wire.WANT_BALLOT)
        if frame.status != wire.OK and not (frame.status == wire.CORRUPT and frame.head):
            raise _no_response_error()
        return wire.decode_replica_state(frame.head)

    @staticmethod
    async def _read(target: Target, register: Register, want: int) -> Frame:
        frame = await _send_read(target, register, want)
        if frame.status != wire.OK:
            raise _no_response_error()
        return frame


async def _send_read(target: Target, register: Register, want: int) -> Frame:
    range_id, name = register.range_id, register.name
    read = wire.Read(range_id, name, wire.ANY_STAGE, want, wire.ANY_CONFIG)
    return await call_with_timeout(target.link, wire.READ, target.device, wire.encode(read))


def _no_response_error() -> Unavailable:
    return Unavailable("NoAnswer", "a peer stopped responding during repair")
