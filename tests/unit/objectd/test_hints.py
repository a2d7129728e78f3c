"""Tests that hints yield the same index, and that invalid hints are ignored."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from core.limits import MIB
from objectd import maintenance_wire, wire
from objectd.log import hints
from objectd.maintenance import compact, hint_files
from objectd.maintenance.verify import verify_device
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts, on_node
from tests.unit.objectd.reclamation import TOMBSTONE_PARTS, raise_floor, reclaim, seal


async def fill(node: Node) -> None:
    """Write every kind of record to a segment that consists mostly of bodies."""
    await node.put_blob(b"a" * 16, b"x" * MIB)
    await node.put_blob(b"b" * 16, b"y" * 70_000, fragment=3)
    await node.accept(b"small", ballot(5), body_parts(1))
    await node.accept(b"large", ballot(5), body_parts(2, meta_bytes=5000))
    await node.accept(b"bare", ballot(5), (b"", b"", b"inline only"))
    await node.accept(b"n" * 900, ballot(6), body_parts(3))
    await node.accept(b"dead", ballot(5), TOMBSTONE_PARTS, flags=wire.TOMBSTONE)
    await raise_floor(node, ballot(6))
    assert await reclaim(node, (b"dead", ballot(5))) == 1
    await node.call(wire.FENCE, wire.Fence(RANGE, 2, wire.ANY_CONFIG))
    await node.call(wire.BEGIN_SWEEP, maintenance_wire.SweepCall(1))
    await node.call(wire.TOUCH, wire.TouchCall([b"a" * 16]))
    await node.call(wire.DROP_BLOBS, wire.DropBlobs([b"b" * 16]))
    await seal(node)


def rows_of(node: Node) -> dict[bytes, bytes]:
    node.device.flush_stats()
    entries = node.device.index.scan(b"A", b"Z")
    return {key: value for key, value in entries if not key.startswith(b"Mposition")}


def hint_of(node: Node) -> bytearray | None:
    return node.disk_state.files.get(hints.hint_path(1))


def test_index_built_with_hints_equals_index_built_without() -> None:
    """Every row is identical, and the rebuild does not read the bodies."""

    async def scenario(node: Node) -> None:
        await fill(node)
        await node.restart(power_loss=True)
        without = rows_of(node)
        assert await hint_files.write_missing(node.device) == 1
        assert await hint_files.write_missing(node.device) == 0
        hint = hint_of(node)
        assert hint is not None
        assert len(hint) * hints.SIZE_RATIO_MIN < node.device.log.segment_bytes(1)
        await node.restart(power_loss=True)
        assert rows_of(node) == without
        assert list(verify_device(node.device, deep=True)) == []
        assert bytes((await node.read(b"large", stage=2)).body) == b"".join(
            body_parts(2, meta_bytes=5000)
        )
        assert bytes((await node.read(b"bare", stage=2)).body) == b"inline only"
        data = node.disk_state.files["log/00000001.seg"]
        # The rebuild uses only the hint and never reads this segment.
        data[: len(data)] = bytes(len(data))
        await node.restart(power_loss=True)
        small = node.device.register(RANGE, b"small")
        assert small is not None
        assert not small.damaged

    on_node(scenario)


@given(st.data())
def test_invalid_hint_is_ignored(data: st.DataObject) -> None:
    """The cases are a flipped bit, truncation and a different segment length."""

    async def scenario(node: Node) -> None:
        await fill(node)
        await hint_files.write_missing(node.device)
        hint = hint_of(node)
        assert hint is not None
        size = node.device.log.segment_bytes(1)
        assert hints.read_hint(bytes(hint), 1, size) is not None
        assert hints.read_hint(bytes(hint), 1, size + 1) is None
        assert hints.read_hint(None, 1, size) is None
        at = data.draw(st.integers(0, len(hint) - 1))
        assert hints.read_hint(bytes(hint[:at]), 1, size) is None
        flipped = bytes(hint[:at]) + bytes((hint[at] ^ 1,)) + bytes(hint[at + 1 :])
        assert hints.read_hint(flipped, 1, size) is None
        before = rows_of(node)
        node.disk_state.files[hints.hint_path(1)] = bytearray(flipped)
        await node.restart(power_loss=True)
        after = rows_of(node)
        assert {key for key in before if key[:1] in b"RBSPQ"} == {
            key for key in after if key[:1] in b"RBSPQ"
        }

    on_node(scenario)


def test_segment_of_small_records_gets_no_hint() -> None:
    """Reading the hint would take as long as reading the segment."""

    async def scenario(node: Node) -> None:
        for number in range(300):
            await node.accept(b"%d" % number, ballot(5), body_parts(number))
        await seal(node)
        assert await hint_files.write_missing(node.device) == 0
        assert hint_of(node) is None

    on_node(scenario)


def test_hint_is_removed_with_its_segment() -> None:

    async def scenario(node: Node) -> None:
        await fill(node)
        await hint_files.write_missing(node.device)
        assert hint_of(node) is not None
        await compact.compact_segment(node.device, 1)
        assert hint_of(node) is None
        await node.restart(power_loss=True)
        assert node.device.log.segments[0] == 2

    on_node(scenario)
