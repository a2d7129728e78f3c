"""Tests for storage node replies: fences, damage, disk faults and invalid calls."""

from __future__ import annotations

import asyncio
import errno
import logging
import random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from core.ballot import ZERO, stage_of
from core.checksum import sums_match
from core.limits import SUM_BLOCK_BYTES
from core.rpc.frame import Frame
from objectd import maintenance_wire, wire
from objectd.device import FULL_RESERVE_BYTES
from objectd.index import rows
from objectd.index.listing import SKIPS_MAX
from objectd.index.memory import MemoryIndex
from objectd.maintenance.verify import verify_device
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts, on_node

# -- Registers ------------------------------------------------------------------------------------


def test_read_returns_the_requested_part_of_a_record() -> None:
    """A read can fetch the ballot, the metadata or everything.

    Metadata too large for the index comes from the log.
    """

    async def scenario(node: Node) -> None:
        for number, meta_bytes in enumerate((20, 5000)):
            name, parts = b"n%d" % number, body_parts(1, meta_bytes=meta_bytes)
            assert (await node.accept(name, ballot(5), parts)).status == wire.OK
            for want, body in (
                (wire.WANT_BALLOT, b""),
                (wire.WANT_META, parts[0] + parts[1]),
                (wire.WANT_ALL, b"".join(parts)),
            ):
                frame = await node.read(name, want)
                replica_state = wire.decode_replica_state(frame.head)
                assert (frame.status, replica_state.ballot, bytes(frame.body)) == (
                    wire.OK,
                    ballot(5),
                    body,
                )
                assert replica_state.digest == wire.digest_of(b"".join(parts))
        absent = wire.decode_replica_state((await node.read(b"absent")).head)
        assert absent.ballot == ZERO

    on_node(scenario)


def test_calls_on_a_register_wait_for_its_accept() -> None:
    """No reply is based on a record that is not durable yet, and no call overtakes it."""

    async def scenario(node: Node) -> None:
        order: list[str] = []

        async def note(label: str, call) -> None:
            frame = await call
            order.append(label)
            if label != "accept":
                assert wire.decode_replica_state(frame.head).ballot == ballot(5)

        await asyncio.gather(
            note("accept", node.accept(b"n", ballot(5), body_parts(1))),
            note("read", node.read(b"n")),
            note("prepare", node.prepare(b"n", ballot(6))),
        )
        assert order[0] == "accept"

    on_node(scenario)


def test_repeated_accept_succeeds_without_a_second_write() -> None:
    """The client retries because the first reply was lost."""

    async def scenario(node: Node) -> None:
        assert (await node.accept(b"n", ballot(5), body_parts(1))).status == wire.OK
        position = node.device.log.position
        assert (await node.accept(b"n", ballot(5), body_parts(1))).status == wire.OK
        assert node.device.log.position == position
        assert (await node.accept(b"n", ballot(4), body_parts(2))).status == wire.REFUSED

    on_node(scenario)


def test_accept_with_wrong_digest_is_not_stored() -> None:
    """Data is verified before it is written, as well as after it is read."""

    async def scenario(node: Node) -> None:
        head, body = node.accept_call(b"n", ballot(5), body_parts(1))
        frame = await node.call(wire.ACCEPT, head, body[:-1] + b"x")
        assert frame.status == wire.CORRUPT
        assert await node.names() == []

    on_node(scenario)


def test_promises_survive_a_restart() -> None:
    """The ceiling that was synced before the first promise preserves them."""

    async def scenario(node: Node) -> None:
        now = node.world.env().wall_us()
        assert (await node.prepare(b"n", ballot(now))).status == wire.OK
        await node.restart(power_loss=True)
        rejected = await node.prepare(b"n", ballot(now - 1))
        assert rejected.status == wire.REFUSED
        above = wire.decode_rejection(rejected.head).ballot
        assert (await node.accept(b"n", ballot(now - 1), body_parts(1))).status == wire.REFUSED
        assert above > ballot(now)

    on_node(scenario)


def test_promise_at_a_later_stage_survives_a_restart() -> None:
    """An older stage is rejected permanently, regardless of its clock."""

    async def scenario(node: Node) -> None:
        now = node.world.env().wall_us()
        assert (await node.prepare(b"n", ballot(now, stage=1))).status == wire.OK
        await node.restart(power_loss=True)
        later = ballot(now + 10**9)
        assert (await node.prepare(b"n", later)).status == wire.STALE
        assert (await node.accept(b"n", later, body_parts(1))).status == wire.STALE

    on_node(scenario)


# -- Fences ---------------------------------------------------------------------------------------


def test_fence_applies_as_soon_as_it_arrives() -> None:
    """A later accept is rejected even before the fence is durable, or listings could miss it."""

    async def scenario(node: Node) -> None:
        fence, old_stage, new_stage = await asyncio.gather(
            node.call(wire.FENCE, wire.Fence(RANGE, 1, wire.ANY_CONFIG)),
            node.accept(b"behind", ballot(5), body_parts(1)),
            node.accept(b"new stage", ballot(6, stage=1), body_parts(1)),
        )
        assert fence.status == wire.OK
        assert old_stage.status == wire.STALE
        assert stage_of(wire.decode_rejection(old_stage.head).ballot) == 1
        assert new_stage.status == wire.OK
        assert await node.names(stage=1) == ["new stage"]

    on_node(scenario)


def test_records_accepted_before_a_fence_are_listed_after_it() -> None:
    """The request that deletes a container must see them."""

    async def scenario(node: Node) -> None:
        accepting = asyncio.ensure_future(node.accept(b"n", ballot(5), body_parts(1)))
        await asyncio.sleep(0)
        assert (
            await node.call(wire.FENCE, wire.Fence(RANGE, 1, wire.ANY_CONFIG))
        ).status == wire.OK
        assert await node.names(stage=1) == ["n"]
        assert (await accepting).status == wire.OK
        for rejected in (node.read(b"n"), node.prepare(b"n", ballot(9)), node.read(b"n", stage=0)):
            assert (await rejected).status == wire.STALE
        assert (
            await node.call(wire.FENCE, wire.Fence(RANGE, 0, wire.ANY_CONFIG))
        ).status == wire.STALE
        assert (await node.read(b"n", stage=1)).status == wire.OK
        await node.restart(power_loss=True)
        assert (await node.read(b"n")).status == wire.STALE

    on_node(scenario)


def test_fence_is_lifted_if_its_write_fails() -> None:
    """The device was full, and the fence was never acknowledged."""

    async def scenario(node: Node) -> None:
        node.disk_state.capacity_bytes = node.disk_state.used_bytes()
        assert (
            await node.call(wire.FENCE, wire.Fence(RANGE, 1, wire.ANY_CONFIG))
        ).status == wire.FULL
        node.disk_state.capacity_bytes = 1 << 30
        assert (await node.read(b"n")).status == wire.OK

    on_node(scenario)


# -- Damage ---------------------------------------------------------------------------------------


def test_corrupt_register_is_never_sent() -> None:
    """This covers small and large metadata. The client uses another replica instead."""

    async def scenario(node: Node) -> None:
        for number, meta_bytes in enumerate((20, 5000)):
            name, parts = b"n%d" % number, body_parts(number, meta_bytes=meta_bytes)
            await node.accept(name, ballot(5), parts)
            node.flip(parts[2])
            assert (await node.read(name, wire.WANT_ALL)).status == wire.CORRUPT
            if meta_bytes > rows.META_IN_ROW_BYTES_MAX:
                assert (await node.read(name, wire.WANT_META)).status == wire.CORRUPT

    on_node(scenario)


def test_damaged_register_does_not_participate_until_rewritten() -> None:
    """Its value is unknown, so promises and reads fail. A new accept repairs it."""

    async def scenario(node: Node) -> None:
        parts = body_parts(1)
        await node.accept(b"n", ballot(5), parts)
        node.device.log.roll()
        await node.accept(b"other", ballot(5), body_parts(2))
        node.flip(parts[1])
        await node.restart(power_loss=True)
        now = node.world.env().wall_us() + 10**9
        for want in (wire.WANT_BALLOT, wire.WANT_META, wire.WANT_ALL):
            assert (await node.read(b"n", want)).status == wire.CORRUPT
        assert (await node.prepare(b"n", ballot(now))).status == wire.CORRUPT
        assert await node.names() == ["n", "other"]
        assert (await node.accept(b"n", ballot(now), body_parts(3))).status == wire.OK
        assert bytes((await node.read(b"n")).body) == b"".join(body_parts(3))

    on_node(scenario)


def test_blob_is_sent_in_whole_verified_blocks() -> None:
    """The reply is widened to whole blocks and includes their checksums."""
    data = random.Random(1).randbytes(3 * SUM_BLOCK_BYTES + 100)

    async def scenario(node: Node) -> None:
        assert await node.put_blob(b"b" * 16, data) == wire.OK
        for start, length in ((0, 1), (SUM_BLOCK_BYTES - 1, 2), (200_000, 10), (0, 1 << 40)):
            frame = await node.get_blob(b"b" * 16, start, length)
            head = wire.decode_blob_bytes(frame.head)
            assert frame.status == wire.OK
            assert head.start % SUM_BLOCK_BYTES == 0
            assert head.start <= start
            assert head.size == len(data)
            assert bytes(frame.body) == data[head.start : head.start + len(frame.body)]
            assert head.start + len(frame.body) >= min(len(data), start + length)
            assert sums_match(frame.body, head.sums)
        assert (await node.get_blob(b"c" * 16)).status == wire.ABSENT
        beyond = await node.get_blob(b"b" * 16, 1 << 30, 5)
        assert (beyond.status, bytes(beyond.body)) == (wire.OK, b"")

    on_node(scenario)


def test_corrupt_blob_is_never_sent() -> None:
    """Damage may be in the data, checksums or head. Undamaged blocks are still served."""
    data = random.Random(1).randbytes(2 * SUM_BLOCK_BYTES)

    async def scenario(node: Node) -> None:
        assert await node.put_blob(b"b" * 16, data) == wire.OK
        node.flip(data[SUM_BLOCK_BYTES : SUM_BLOCK_BYTES + 100])
        assert (await node.get_blob(b"b" * 16, SUM_BLOCK_BYTES, 5)).status == wire.CORRUPT
        assert (await node.get_blob(b"b" * 16)).status == wire.CORRUPT
        assert (await node.get_blob(b"b" * 16, 0, 5)).status == wire.OK
        assert await node.put_blob(b"c" * 16, data) == wire.OK
        node.flip(b"c" * 16)
        assert (await node.get_blob(b"c" * 16)).status == wire.CORRUPT
        wrong = wire.PutBlob(b"d" * 16, 0, RANGE, 3, bytes(16))
        assert (await node.call(wire.PUT_BLOB, wrong, b"abc")).status == wire.CORRUPT

    on_node(scenario)


def test_index_row_pointing_at_another_blob_is_detected() -> None:
    """Valid checksums are not enough. The data must belong to the requested blob."""

    async def scenario(node: Node) -> None:
        await node.put_blob(b"a" * 16, b"one")
        await node.put_blob(b"b" * 16, b"two")
        other = node.device.index.get(node.device.blob_key(b"b" * 16, 0))
        node.device.index.put(node.device.blob_key(b"a" * 16, 0), other)
        assert (await node.get_blob(b"a" * 16)).status == wire.CORRUPT

    on_node(scenario)


def test_lost_segment_fails_calls_but_keeps_the_connection() -> None:
    """Calls on the deleted file get an error status, and other calls still succeed."""

    async def scenario(node: Node) -> None:
        await node.accept(b"n", ballot(5), body_parts(1))
        await node.put_blob(b"b" * 16, b"data")
        node.device.log.roll()
        await node.accept(b"m", ballot(5), body_parts(2))
        node.device.log._files.pop(1)
        assert (await node.read(b"n")).status == wire.FAILED
        assert (await node.get_blob(b"b" * 16)).status == wire.CORRUPT
        assert (await node.read(b"m")).status == wire.OK

    on_node(scenario)


# -- Full and failing disks -----------------------------------------------------------------------


def test_full_device_rejects_new_data_and_still_serves_reads() -> None:
    """Tombstones, drops and reads still work, and freed space is usable immediately."""

    async def scenario(node: Node) -> None:
        await node.accept(b"n", ballot(5), body_parts(1))
        await node.put_blob(b"b" * 16, b"data")
        node.disk_state.capacity_bytes = node.disk_state.used_bytes() + FULL_RESERVE_BYTES - 1
        node.device.status()
        large = body_parts(2, inline_bytes=5000)
        assert (await node.accept(b"m", ballot(5), large)).status == wire.FULL
        assert await node.put_blob(b"c" * 16, b"data") == wire.FULL
        assert (await node.read(b"n")).status == wire.OK
        assert (await node.get_blob(b"b" * 16)).status == wire.OK
        assert (await node.accept(b"n", ballot(6), body_parts(1), flags=0)).status == wire.OK
        assert (await node.call(wire.DROP_BLOBS, wire.DropBlobs([b"b" * 16]))).status == wire.OK
        node.disk_state.capacity_bytes = 1 << 30
        assert (await node.accept(b"m", ballot(5), large)).status == wire.OK
        assert await node.put_blob(b"c" * 16, b"data") == wire.OK

    on_node(scenario)


def test_completely_full_disk_still_replies_to_every_call() -> None:
    """Each write is rejected as a whole, and existing data survives a restart."""

    async def scenario(node: Node) -> None:
        now = node.world.env().wall_us()
        await node.accept(b"n", ballot(now), body_parts(1))
        node.disk_state.capacity_bytes = node.disk_state.used_bytes()
        small = (b"\xc0", b"m", b"")
        assert (await node.accept(b"m", ballot(now), small)).status == wire.FULL
        assert (await node.prepare(b"m", ballot(now + 10**8))).status == wire.FAILED
        await node.restart()
        assert bytes((await node.read(b"n")).body) == b"".join(body_parts(1))
        assert await node.names() == ["n"]
        node.device.commit_index()
        assert node.device.uncommitted == 1
        node.disk_state.capacity_bytes = 1 << 30
        node.device.commit_index()
        assert node.device.uncommitted == 0

    on_node(scenario)


def test_failed_disk_rejects_writes_and_still_serves_reads() -> None:
    """A failed sync may have lost pages, so it is never retried."""

    async def scenario(node: Node) -> None:
        await node.accept(b"n", ballot(5), body_parts(1))
        node.disk_state.write_errno = errno.EIO
        replies = await asyncio.gather(
            *(node.accept(b"m%d" % n, ballot(5), body_parts(2)) for n in range(5))
        )
        assert {frame.status for frame in replies} == {wire.FAILED}
        node.disk_state.write_errno = 0
        assert (await node.accept(b"late", ballot(5), body_parts(2))).status == wire.FAILED
        assert await node.put_blob(b"b" * 16, b"x") == wire.FAILED
        assert (
            await node.prepare(b"late", ballot(node.world.env().wall_us()))
        ).status == wire.FAILED
        assert (await node.read(b"n")).status == wire.OK
        assert not node.device.status().writable
        await node.restart()
        assert (await node.accept(b"late", ballot(5), body_parts(2))).status == wire.OK

    on_node(scenario)


class BreakingIndex(MemoryIndex):
    """An index whose writes fail while `broken` is set."""

    broken = False

    def put(self, key: bytes, value: bytes) -> None:
        if self.broken:
            raise RuntimeError("the index is broken")
        super().put(key, value)

    def crash(self) -> MemoryIndex:
        return MemoryIndex(self._committed)


def test_broken_index_fails_the_device_but_not_durable_writes() -> None:
    """Durable writes are acknowledged, and the incomplete index serves no reads.

    A restart recovers every record.
    """
    logging.getLogger("ringstack.objectd").propagate = False

    async def scenario(node: Node) -> None:
        await node.accept(b"n", ballot(5), body_parts(1))
        node.device.commit_index()
        node.index.broken = True
        replies = await asyncio.gather(
            *(node.accept(b"m%d" % n, ballot(5), body_parts(2)) for n in range(3))
        )
        assert {frame.status for frame in replies} == {wire.OK}
        node.index.broken = False
        node.device.commit_index()
        assert (await node.read(b"m0")).status == wire.FAILED
        assert (await node.prepare(b"m0", ballot(9))).status == wire.FAILED
        assert (await node.accept(b"late", ballot(5), body_parts(2))).status == wire.FAILED
        await node.restart()
        assert await node.names() == ["m0", "m1", "m2", "n"]

    on_node(scenario, BreakingIndex())
    logging.getLogger("ringstack.objectd").propagate = True


def test_accept_all_stores_one_record_under_many_names() -> None:
    """If one name is rejected, that is the reply, but the other names are still stored."""

    async def scenario(node: Node) -> None:
        async def accept_all(names: list[bytes], at: bytes) -> Frame:
            calls = [node.accept_call(name, at, body_parts(3)) for name in names]
            heads = [wire.encode(head) for head, _ in calls]
            return await node.call(wire.ACCEPT_ALL, wire.AcceptAll(heads), calls[0][1])

        assert (await accept_all([b"a", b"b", b"c"], ballot(5))).status == wire.OK
        assert await node.names() == ["a", "b", "c"]
        await node.accept(b"d", ballot(9), body_parts(1))
        rejected = await accept_all([b"d", b"e"], ballot(6))
        assert rejected.status == wire.REFUSED
        assert wire.decode_rejection(rejected.head).ballot == ballot(9)
        assert await node.names() == ["a", "b", "c", "d", "e"]
        assert (await node.call(wire.ACCEPT_ALL, [[]])).status == wire.BAD

    on_node(scenario)


# -- Other calls ----------------------------------------------------------------------------------


def test_expired_registers_are_listed_by_expiry_time() -> None:
    """Each row has the name and stage needed for deletion, even for long names."""

    async def scenario(node: Node) -> None:
        names = [b"x" * 1000, b"soon", b"later", b"never"]
        for name, expires_s in zip(names, (30, 20, 90, 0), strict=True):
            head, body = node.accept_call(name, ballot(5), body_parts(1))
            head = msgspec.structs.replace(head, expires_s=expires_s)
            assert (await node.call(wire.ACCEPT, head, body)).status == wire.OK
        await node.call(wire.FENCE, wire.Fence(RANGE, 4, wire.ANY_CONFIG))

        async def expired(before_s: int, limit: int = 10) -> list[tuple[bytes, int]]:
            frame = await node.call(wire.EXPIRED, wire.ExpiredCall(before_s, limit))
            return [(row.name, row.stage) for row in wire.decode_expired(frame.body)]

        assert await expired(20) == []
        assert await expired(21) == [(b"soon", 4)]
        assert await expired(50) == [(b"soon", 4), (b"x" * 1000, 4)]
        assert await expired(1000, 1) == [(b"soon", 4)]
        tombstone = await node.accept(b"soon", ballot(6, stage=4), body_parts(1), flags=0)
        assert tombstone.status == wire.OK
        assert await expired(50) == [(b"x" * 1000, 4)]

    on_node(scenario)


def test_stats_are_returned_for_known_and_unknown_ranges() -> None:
    """The results are in the order of the request."""

    async def scenario(node: Node) -> None:
        await node.accept(b"a", ballot(5), body_parts(1))
        await node.accept(b"b", ballot(7), body_parts(1))
        await node.accept(b"b", ballot(8), body_parts(1), flags=0)
        frame = await node.call(
            wire.STATS, wire.StatsCall([b"?" * 16, RANGE], [wire.ANY_CONFIG] * 2)
        )
        empty, populated = wire.decode_stats(frame.body)
        assert (empty.count, empty.size_bytes, empty.top) == (0, 0, ZERO)
        assert (populated.count, populated.size_bytes, populated.top) == (1, 38, ballot(8))
        [status] = wire.decode_status((await node.call(wire.STATUS, None)).body)
        assert (status.register_count, status.blob_count, status.writable) == (2, 0, True)

    on_node(scenario)


def test_listing_through_many_tombstones_yields_to_other_calls() -> None:
    """The listing is still correct, and the node serves a read meanwhile."""
    count = 3 * SKIPS_MAX

    async def scenario(node: Node) -> None:
        await node.accept(b"z", ballot(5), body_parts(1))
        [row] = [v for k, v in node.device.index.scan(b"R", b"S")]
        dead = rows.pack_register(
            rows.unpack_register(row)._replace(flags=0, summary=b"", summary_bytes=0)
        )
        for number in range(count):
            node.device.index.put(rows.register_key(RANGE, b"gone %d" % number), dead)
        finished: list[str] = []

        async def note(label: str, call) -> None:
            assert (await call).status == wire.OK
            finished.append(label)

        listing = wire.ListCall(RANGE, 0, wire.ANY_CONFIG, b"", b"", b"", b"", 10, reverse=False)
        await asyncio.gather(
            note("list", node.call(wire.LIST, listing)), note("read", node.read(b"z"))
        )
        assert finished == ["read", "list"]
        assert await node.names() == ["z"]

    on_node(scenario)


def test_slow_listing_is_not_cached_if_the_range_changed() -> None:
    """A name is stored in the part already scanned, and the next listing must include it."""

    async def work(node: Node) -> None:
        await node.accept(b"z", ballot(5), body_parts(1))
        live = node.device.register(RANGE, b"z")
        assert live is not None
        dead = rows.pack_register(live._replace(flags=0, summary=b"", summary_bytes=0))
        for number in range(SKIPS_MAX + 1):
            node.device.index.put(rows.register_key(RANGE, b"gone %d" % number), dead)

        class Client:
            def __init__(self) -> None:
                self.answered = asyncio.Event()

            def reply(self, *_: object) -> None:
                self.answered.set()

        client = Client()
        listing = wire.ListCall(RANGE, 0, wire.ANY_CONFIG, b"", b"", b"", b"", 1000, reverse=False)
        call = Frame(1, wire.LIST, 0, 0, 0, wire.encode(listing), b"")
        node.server._operations[wire.LIST](node.device, client, call)  # type: ignore[arg-type]
        node.device.index.put(rows.register_key(RANGE, b"a"), rows.pack_register(live))
        node.device.count_register(RANGE, b"a", None, live)
        await client.answered.wait()
        assert await node.names() == ["a", "z"]

    on_node(work)


def test_drop_removes_all_fragments_of_a_blob() -> None:
    """Dropping an unknown blob succeeds and writes nothing."""

    async def scenario(node: Node) -> None:
        for fragment in range(3):
            assert await node.put_blob(b"b" * 16, b"data", fragment) == wire.OK
        position = node.device.log.position
        assert (await node.call(wire.DROP_BLOBS, wire.DropBlobs([b"?" * 16]))).status == wire.OK
        assert node.device.log.position == position
        assert (await node.call(wire.DROP_BLOBS, wire.DropBlobs([b"b" * 16]))).status == wire.OK
        assert (await node.get_blob(b"b" * 16)).status == wire.ABSENT
        assert node.device.blob_count == 0
        await node.restart(power_loss=True)
        assert (await node.get_blob(b"b" * 16)).status == wire.ABSENT

    on_node(scenario)


def test_drop_after_an_in_flight_put_removes_the_blob() -> None:
    """An abandoned write must not leave its fragments behind."""

    async def scenario(node: Node) -> None:
        stored, dropped = await asyncio.gather(
            node.put_blob(b"b" * 16, b"data"),
            node.call(wire.DROP_BLOBS, wire.DropBlobs([b"b" * 16])),
        )
        assert (stored, dropped.status) == (wire.OK, wire.OK)
        assert (await node.get_blob(b"b" * 16)).status == wire.ABSENT

    on_node(scenario)


# -- Invalid calls --------------------------------------------------------------------------------

OPERATIONS = [
    value for name, value in vars(wire).items() if name.isupper() and value in range(1, 30)
]


@settings(max_examples=60)
@given(
    st.lists(
        st.tuples(
            st.integers(0, 255),
            st.integers(0, 3),
            st.one_of(
                st.binary(max_size=60),
                st.lists(
                    st.one_of(
                        st.integers(-5, 2**64 - 1),
                        st.binary(max_size=17),
                        st.just(b"r" * 16),
                        st.booleans(),
                        st.text(max_size=3),
                        st.lists(st.tuples(st.just(b"b" * 16), st.integers(-1, 300)), max_size=2),
                    ),
                    max_size=11,
                ).map(msgspec.msgpack.encode),
            ),
            st.binary(max_size=40),
        ),
        max_size=20,
    )
)
def test_malformed_calls_get_a_reply(calls) -> None:
    """For any head, the node replies to that call and to all later ones."""
    logging.getLogger("ringstack.objectd").setLevel(logging.CRITICAL)

    async def scenario(node: Node) -> None:
        for operation, device, head, body in calls:
            async with asyncio.timeout(30):
                frame = await node.link.request(operation, device, head, body)
            assert frame.status in range(wire.NO_SHARED_MEMORY + 1)
        assert (await node.accept(b"sane", ballot(10**12), body_parts(1))).status in {
            wire.OK,
            wire.STALE,
            wire.REFUSED,
        }
        assert not node.device._broken
        await node.restart(power_loss=True)

    on_node(scenario)
    logging.getLogger("ringstack.objectd").setLevel(logging.NOTSET)


VALID_ACCEPT = wire.Accept(RANGE, b"n", ballot(5), wire.LIVE, 1, 0, wire.digest_of(b""), 0, 0)


@pytest.mark.parametrize(
    "change",
    [
        {"range_id": b"short"},
        {"name": b"n" * (wire.NAME_BYTES_MAX + 1)},
        {"ballot": b""},
        {"flags": 2},
        {"flags": 0x81},
        {"size": -1},
        {"expires_s": -1},
        {"digest": b"?"},
        {"summary_bytes": 0x10000},
        {"summary_bytes": 1},
        {"meta_bytes": 5},
    ],
)
def test_record_that_exceeds_the_formats_is_rejected(change) -> None:
    """It is rejected before the write, because an unreplayable log would break every replica."""

    async def scenario(node: Node) -> None:
        bad = msgspec.structs.replace(VALID_ACCEPT, **change)
        assert (await node.call(wire.ACCEPT, bad)).status == wire.BAD
        assert (await node.call(wire.ACCEPT, VALID_ACCEPT)).status == wire.OK

    on_node(scenario)


def test_corrupt_blob_counts_as_missing_until_stored_again() -> None:
    """Repair then replaces the blob, and the good copy is served."""
    data = random.Random(1).randbytes(5000)

    async def scenario(node: Node) -> None:
        async def availability() -> list[bool]:
            frame = await node.call(
                wire.HAVE, maintenance_wire.HaveCall([(b"b" * 16, 0), (b"c" * 16, 0)])
            )
            return maintenance_wire.decode_have(frame.body)

        assert await node.put_blob(b"b" * 16, data) == wire.OK
        assert await availability() == [True, False]
        node.flip(data[1000:1100])
        assert await availability() == [True, False]
        assert (await node.get_blob(b"b" * 16)).status == wire.CORRUPT
        assert await availability() == [False, False]
        assert await node.put_blob(b"b" * 16, data) == wire.OK
        assert await availability() == [True, False]
        assert bytes((await node.get_blob(b"b" * 16)).body) == data

    on_node(scenario)


def test_total_size_overflow_is_harmless() -> None:
    """Large objects can reference the same bytes repeatedly, so a few manifests can overflow it."""

    async def scenario(node: Node) -> None:
        for name in (b"a", b"b", b"c"):
            head, body = node.accept_call(name, ballot(5), body_parts(1), flags=wire.LIVE)
            large = msgspec.structs.replace(head, size=(1 << 63) - 1)
            assert (await node.call(wire.ACCEPT, large, body)).status == wire.OK
        node.device.commit_index()
        await node.restart()
        assert not list(verify_device(node.device, deep=True))
        for name in (b"a", b"b"):
            assert (
                await node.accept(name, ballot(6), body_parts(2), flags=wire.TOMBSTONE)
            ).status == wire.OK
        assert node.device.stats(RANGE).size_bytes == (1 << 63) - 1

    on_node(scenario)
