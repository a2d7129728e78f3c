"""Registers of a device that missed writes, brought up to date from its peers.

Two replicas of a range that agree on its digest hold the same. Where they differ, their rows (names and
ballots, tombstones included) are compared, and what the peer holds at a higher ballot is sent to the device
as a fact, once a majority is known to hold it: a chosen record may be learned whatever was promised, because
every later round sees it anyway. What no majority holds is settled by a round of its own, like any read.

Replicas of a range that is being written never hold the same at one moment. Comparing the names of a large one again and
again would cost its writers half of their speed, so that may take one part in two hundred of the time.
"""

from __future__ import annotations

import asyncio

from core.ballot import ZERO
from core.errors import Unavailable
from core.rpc.frame import Frame
from objectd import wire
from store.cluster import Cluster, Target
from store.registers import Register, Registers
from store.repair.peers import ask, newest_known, reach, share_generation
from store.repair.throttle import Throttle

RANGES_PAGE = 1000
ROWS_PAGE = 250  # the device answers nobody else meanwhile
ROW_BYTES = 160  # what a row counts for: a hundred as much as one small copy
AT_ONCE = 32  # registers of one range copied at a time
RANGES_AT_ONCE = 8
RESTS = 200  # times as long as a comparison by name took
REST_S_MAX = 600.0
LOOK_AGAIN_S = 0.2  # to see whether it is being written

PAGE = wire.page_decoder(object)

# when a range may be compared by name again while it is written, by device, peer and range
Compared = dict[tuple[int, int, bytes], float]


class RegisterRepair:
    """Repairs registers of one device from one peer at a time. `compared` is kept from pass to pass."""

    def __init__(
        self,
        cluster: Cluster,
        registers: Registers,
        pace: Throttle,
        compared: Compared | None = None,
    ) -> None:
        self._cluster = cluster
        self._registers = registers
        self._pace = pace
        self._compared: Compared = {} if compared is None else compared
        now_s = asyncio.get_running_loop().time()
        for key in [key for key, again_s in self._compared.items() if again_s <= now_s]:
            del self._compared[key]
        self.copied = 0

    async def from_peer(self, device: Target, peer: Target, partition: int) -> None:
        """Bring every range of a partition that both should hold up to what the peer has.

        Raises Unavailable when one of them stops answering.
        """
        after = b""
        while True:
            head = wire.encode(wire.RangesCall(after, RANGES_PAGE, partition))
            page = wire.decode_ranges(await ask(peer.link, wire.RANGES, peer.device, head))
            await self._compare(device, peer, page)
            if len(page) < RANGES_PAGE:
                return
            after = page[-1].range_id

    async def relearn(self, device: Target, lost: wire.LostRegister) -> None:
        """Replace a register that was found bad on a device. Raises Unavailable."""
        best: tuple[bytes, Target] | None = None
        register = Register(lost.range_id, lost.name, wire.ANY_STAGE)
        for peer in self._cluster.index_replicas(lost.range_id).targets:
            if peer.device == device.device:
                continue
            try:
                held = wire.decode_held((await self._read(peer, register, wire.WANT_BALLOT)).head)
            except Unavailable:
                continue  # the others may be enough
            if best is None or held.ballot > best[0]:
                best = held.ballot, peer
        if best is not None:
            stats = wire.encode(wire.StatsCall([lost.range_id], [wire.ANY_CONFIG]))
            body = await ask(best[1].link, wire.STATS, best[1].device, stats)
            register = register._replace(stage=wire.decode_stats(body)[0].stage)
            if best[0] == ZERO:
                # nobody else has any: it was never chosen, or is a tombstone that all have forgotten
                self.copied += 1
                await self._registers.renew(register)
                return
            await self._copy(device, best[1], register, damaged=True)

    async def _compare(self, device: Target, peer: Target, theirs: list[wire.RangeRow]) -> None:
        if not theirs:
            return
        head = wire.encode(
            wire.StatsCall([row.range_id for row in theirs], [wire.ANY_CONFIG] * len(theirs))
        )
        own = wire.decode_stats(await ask(device.link, wire.STATS, device.device, head))
        differing = []
        for mine, row in zip(own, theirs, strict=True):
            if row.stage > mine.stage:
                fence = wire.encode(wire.Fence(row.range_id, row.stage, wire.ANY_CONFIG))
                await ask(device.link, wire.FENCE, device.device, fence)
            if row.floor > mine.floor:
                moves = len(self._cluster.index_replicas(row.range_id).majority.sets) > 1
                known = b"" if moves else newest_known([row.floor])
                floor = wire.encode(wire.Floor(row.range_id, wire.ANY_CONFIG, row.floor, known))
                await ask(device.link, wire.FLOOR, device.device, floor)
            if row.digest != mine.digest:
                differing.append(row)
        differing = await self._due(device, peer, differing)
        for start in range(0, len(differing), RANGES_AT_ONCE):
            some = differing[start : start + RANGES_AT_ONCE]
            await asyncio.gather(*(self._pull_range(device, peer, row) for row in some))

    async def _due(
        self, device: Target, peer: Target, differing: list[wire.RangeRow]
    ) -> list[wire.RangeRow]:
        """Without those that were compared by name not long ago and are being written."""
        recent = [
            row for row in differing if (device.device, peer.device, row.range_id) in self._compared
        ]
        if not recent:
            return differing
        await asyncio.sleep(LOOK_AGAIN_S)
        call = wire.StatsCall([row.range_id for row in recent], [wire.ANY_CONFIG] * len(recent))
        now = wire.decode_stats(await ask(peer.link, wire.STATS, peer.device, wire.encode(call)))
        written = {
            row.range_id for row, then in zip(recent, now, strict=True) if then.digest != row.digest
        }
        return [row for row in differing if row.range_id not in written]

    async def _pull_range(self, device: Target, peer: Target, their: wire.RangeRow) -> None:
        range_id = their.range_id
        marker = b""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        while True:
            theirs = await self._page(peer, range_id, marker)
            last = theirs.rows[-1].name.encode() if theirs.rows else b""
            lagging: list[Register] = []
            if (await self._page(device, range_id, marker, alone=True)).digest != theirs.digest:
                beyond = last + b"\0" if theirs.truncated else b""
                own = await self._page(device, range_id, marker, beyond)
                held = {row.name: row.ballot for row in own.rows if not row.flags & wire.DAMAGED}
                lagging = [
                    Register(range_id, row.name.encode(), their.stage)
                    for row in theirs.rows
                    if row.ballot > held.get(row.name, ZERO) and not row.flags & wire.DAMAGED
                ]
            for start in range(0, len(lagging), AT_ONCE):
                copying = [
                    self._copy(device, peer, register)
                    for register in lagging[start : start + AT_ONCE]
                ]
                await asyncio.gather(*copying)
            if not theirs.truncated:
                break
            marker = last
        rest_s = min(REST_S_MAX, RESTS * (loop.time() - began_s))
        self._compared[device.device, peer.device, range_id] = loop.time() + rest_s

    async def _page(
        self,
        target: Target,
        range_id: bytes,
        marker: bytes,
        end_marker: bytes = b"",
        *,
        alone: bool = False,
    ) -> wire.Page[object]:
        """Names after a marker, up to another or a page of them; `alone`: their digest alone."""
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
            digest_only=alone,
            dead=True,
        )
        body = await ask(target.link, wire.LIST, target.device, wire.encode(call))
        page: wire.Page[object] = PAGE.decode(body)
        await self._pace.spend(len(page.rows) * ROW_BYTES, registers=True)
        return page

    async def _copy(
        self, device: Target, peer: Target, register: Register, *, damaged: bool = False
    ) -> None:
        """Tell the device what the peer holds, if it is chosen; otherwise settle it by a round.

        `damaged`: the device has accepted something that it cannot read any more, perhaps this.
        """
        range_id, name, _ = register
        frame = await self._read(peer, register, wire.WANT_ALL)
        held = wire.decode_held(frame.head)
        if held.ballot == ZERO or wire.digest_of(frame.body) != held.digest:
            return
        self.copied += 1
        await self._pace.spend(len(frame.body), registers=True)
        floor = await self._chosen(register, held, None if damaged else device, peer)
        if floor is None:
            await self._registers.renew(register)
            return
        accept = wire.Accept(
            range_id,
            name,
            held.ballot,
            held.flags,
            held.size,
            held.expires_s,
            held.digest,
            held.summary_bytes,
            held.meta_bytes,
            chosen=True,
            floor=floor,
            basis=held.generation,
        )
        head, body = wire.encode(accept), bytes(frame.body)
        told = await reach(device.link, wire.ACCEPT, device.device, head, body)
        if told.status == wire.REFUSED:  # until the next pass, if it is not for something newer
            await share_generation(device, peer)

    async def _chosen(
        self, register: Register, held: wire.ReplicaState, lagging: Target | None, peer: Target
    ) -> bytes | None:
        """The range's floor where a majority of its replicas have accepted just this record, None if they have not. Raises Unavailable."""
        targets, majority, _ = self._cluster.index_replicas(register.range_id)
        holders, floor, silent = [], held.floor, False
        for position, other in enumerate(targets):
            if lagging is not None and other.device == lagging.device:
                continue
            if other.device != peer.device:
                try:
                    theirs = await self._accepted(other, register)
                except Unavailable:
                    silent = True
                    continue
                if theirs.ballot != held.ballot:
                    continue
                floor = min(floor, theirs.floor)
            holders.append(position)
        if majority.of(holders):
            return floor
        if silent:
            raise _silent()
        return None

    async def _accepted(self, target: Target, register: Register) -> wire.ReplicaState:
        """What a replica has accepted last, be it unreadable by now. Raises Unavailable."""
        frame = await _ask_for(target, register, wire.WANT_BALLOT)
        if frame.status != wire.OK and not (frame.status == wire.CORRUPT and frame.head):
            raise _silent()
        return wire.decode_held(frame.head)

    @staticmethod
    async def _read(target: Target, register: Register, want: int) -> Frame:
        frame = await _ask_for(target, register, want)
        if frame.status != wire.OK:
            raise _silent()
        return frame


async def _ask_for(target: Target, register: Register, want: int) -> Frame:
    range_id, name, _ = register
    read = wire.Read(range_id, name, wire.ANY_STAGE, want, wire.ANY_CONFIG)
    return await reach(target.link, wire.READ, target.device, wire.encode(read))


def _silent() -> Unavailable:
    return Unavailable("NoAnswer", "a peer stopped answering during repair")
