"""Log recovery after truncation and corruption.

Recovery must distinguish a torn tail from damage, and must never guess. A device that may have lost
an acknowledged register is "in doubt" (`state.doubt`) and joins no quorum.
"""

from __future__ import annotations

import errno
import random
from typing import Any

import pytest

from core.ballot import pack_ballot
from core.checksum import block_sums
from core.errors import Corrupt
from objectd import wire
from objectd.device import Device
from objectd.identity import DeviceIdentity
from objectd.index.memory import MemoryIndex
from objectd.log import record as records
from objectd.state import DeviceState, save_state
from sim.disk import DiskState, SimDisk
from sim.faults import no_faults
from tests.model.device_state import DeviceModel, StoredRegister, check_derived, read_state
from tests.support.virtual_time import World, run

IDENTITY = DeviceIdentity(0, "d0", "test", 2, 9)
RANGE = b"r" * 16
SEGMENT = "log/00000001.seg"


def register(number: int, version: int = 1) -> tuple[bytes, StoredRegister]:
    record = StoredRegister(
        pack_ballot(0, version * 1000, 1), wire.LIVE, 7, 0, b"sum", b"m" * 40, b"inline%d" % version
    )
    return b"name %d" % number, record


class WrittenLog:
    """A device's files after several write groups, with the expected state after each group."""

    def __init__(
        self,
        *groups: list[tuple[str, Any]],
        roll_after: int = -1,
        ahead_bytes: int = 0,
        closed: bool = False,
    ) -> None:
        self.disk_state = DiskState(random.Random(1), no_faults())
        self.disk_state.preallocate_bytes = ahead_bytes
        self.states = [DeviceModel()]
        self.starts: list[int] = []

        async def work(world: World) -> None:
            device = Device(world.env(), SimDisk(self.disk_state), MemoryIndex(), IDENTITY)
            for number, group in enumerate(groups):
                self.starts.append(device.log.position[1])
                await self._write(device, group)
                if number == roll_after:
                    device.log.roll()
            if closed:
                device.log.close_group()
                await device.log.wait_idle()

        run(work)

    async def _write(self, device: Device, group: list[tuple[str, Any]]) -> None:
        state = self.states[-1].copy()
        results: list[OSError | None] = []
        for kind, value in group:
            if kind == "register":
                name, record = value
                device.write_register(record.accept(RANGE, name), record.body, results.append)
                state.accept((RANGE, name), record)
            else:
                head = wire.PutBlob(value[0], 0, RANGE, len(value[1]), block_sums(value[1]))
                device.write_blob(head, value[1], results.append)
                state.blobs[value[0], 0] = value[1]
        await device.log.wait_idle()
        assert results == [None] * len(group)
        self.states.append(state)

    def recover(self, data: bytes, segment: str = SEGMENT, unreadable: range = range(0)) -> Device:
        """Open a device on the given segment bytes, without an index.

        Also check that a second recovery changes nothing.
        """
        disk_state = DiskState(random.Random(1), no_faults())
        disk_state.unreadable[segment] = unreadable
        disk_state.files = {
            path: bytearray(content) for path, content in self.disk_state.files.items()
        }
        disk_state.files[segment] = bytearray(data)

        async def work(world: World) -> Device:
            index = MemoryIndex()
            Device(world.env(), SimDisk(disk_state), index, IDENTITY)
            again = Device(world.env(), SimDisk(disk_state), index.crash(), IDENTITY)
            assert again.recovered_records == 0
            return Device(world.env(), SimDisk(disk_state), MemoryIndex(), IDENTITY)

        return run(work)


LAST_GROUP = [
    ("register", register(1, 2)),
    ("blob", (b"b" * 16, b"bytes of a blob" * 4)),
    ("register", register(3)),
]


def test_truncation_in_last_group_preserves_earlier_groups() -> None:
    """At every length, each record of the last group is complete or absent, in order.

    Zeros follow every second cut, as they do where small groups overwrite preallocated zeros.
    """
    written = WrittenLog([("register", register(0)), ("register", register(1))], LAST_GROUP)
    data = bytes(written.disk_state.files[SEGMENT])
    allowed = [written.states[1]]
    for kind, value in LAST_GROUP:
        state = allowed[-1].copy()
        if kind == "register":
            state.accept((RANGE, value[0]), value[1])
        else:
            state.blobs[value[0], 0] = value[1]
        allowed.append(state)
    reached_states = set()
    for length in range(written.starts[1], len(data) + 1):
        device = written.recover(data[:length] + bytes(500 * (length % 2)))
        state = read_state(device)
        check_derived(device, state)
        assert state in allowed, f"cut at {length}"
        reached_states.add(allowed.index(state))
    assert reached_states == {0, 1, 2, 3}


def test_sealed_segments_contain_no_preallocated_zeros() -> None:
    """Preallocated zeros follow only the last segment, and recovery truncates them."""
    written = WrittenLog([("register", register(0))], LAST_GROUP, roll_after=0, ahead_bytes=500)
    segments = sorted(name for name in written.disk_state.files if name.endswith(".seg"))
    first, second = (bytes(written.disk_state.files[name]) for name in segments)
    assert not first.endswith(bytes(500))
    assert second.endswith(bytes(500))
    device = written.recover(second, "log/00000002.seg")
    assert read_state(device) == written.states[-1]
    assert device.log.position == (2, len(second) - 500)


def test_hole_in_last_group_preserves_earlier_groups() -> None:
    """An unwritten sector in the last group loses only records of that group."""
    written = WrittenLog([("register", register(0)), ("register", register(1))], LAST_GROUP)
    data = bytes(written.disk_state.files[SEGMENT])
    for start in range(written.starts[1], len(data), 7):
        holed = data[:start] + bytes(min(64, len(data) - start)) + data[start + 64 :]
        device = written.recover(holed[: len(data)])
        state = read_state(device)
        check_derived(device, state)
        before, after = written.states[1], written.states[2]
        for key, record in state.registers.items():
            assert record in {before.registers.get(key), after.registers[key]}
        assert before.registers.keys() <= state.registers.keys()
        assert state.blobs in ({}, after.blobs)


def body_ranges(data: bytes) -> list[tuple[int, int]]:
    """Return the byte ranges of the register and blob bodies in a segment."""
    ranges = []
    offset = 0
    while offset < len(data):
        header = records.decode_header(data[offset:])
        if header.body_bytes:
            ranges.append((offset + header.total - header.body_bytes, offset + header.total))
        offset += header.total
    return ranges


FIRST_GROUP = [
    ("register", register(0)),
    ("blob", (b"a" * 16, b"first blob" * 9)),
    ("register", register(1)),
]


@pytest.mark.parametrize("sealed", [True, False])
def test_bad_byte_in_synced_body_affects_only_its_record(sealed: bool) -> None:
    """A corrupted register is marked as damaged and keeps its ballot.

    A corrupted blob fails verification. All other records are intact.
    """
    written = WrittenLog(
        FIRST_GROUP, LAST_GROUP, [("register", register(9))], roll_after=0 if sealed else -1
    )
    data = bytes(written.disk_state.files[SEGMENT])
    end = written.starts[1] or len(data)
    # The third record was overwritten later, so damage to it has no effect.
    costs = (1, 1, 0)
    for (start, stop), cost in zip(body_ranges(data[:end]), costs, strict=True):
        for at in (start, (start + stop) // 2, stop - 1):
            device = written.recover(data[:at] + bytes((data[at] ^ 0x10,)) + data[at + 1 :])
            damaged = bad = 0
            for number in (0, 1, 3, 9):
                row = device.register(RANGE, b"name %d" % number)
                assert row is not None
                assert row.ballot == written.states[-1].registers[RANGE, b"name %d" % number].ballot
                damaged += row.damaged
            for (blob, fragment), content in written.states[-1].blobs.items():
                blob_row = device.blob(blob, fragment)
                assert blob_row is not None
                body = device.log.read_record(blob_row.position)[-blob_row.body_bytes :]
                bad += body != content
            assert damaged + bad == cost
            assert device.stats(RANGE).live_count == 4


@pytest.mark.parametrize("sealed", [True, pytest.param(False, marks=pytest.mark.long)])
def test_flipped_bit_affects_at_most_one_record(sealed: bool) -> None:
    """Every register survives, either intact or marked as damaged.

    This holds in a sealed segment and in the last group of the active segment.
    """
    written = WrittenLog(FIRST_GROUP, LAST_GROUP, roll_after=0 if sealed else -1)
    data = bytes(written.disk_state.files[SEGMENT])
    final = written.states[-1]
    for at in range(len(data)):
        corrupted = data[:at] + bytes((data[at] ^ 0x01,)) + data[at + 1 :]
        device = written.recover(corrupted)
        assert not device.state.doubt
        for (_, name), record in final.registers.items():
            row = device.register(RANGE, name)
            assert row is not None, f"a register was forgotten, byte {at}"
            assert row.ballot == record.ballot
            assert row.damaged or row.summary + row.meta == record.summary + record.meta
        for (blob, fragment), content in final.blobs.items():
            blob_row = device.blob(blob, fragment)
            if (
                blob_row is not None
                and not 0 <= at - blob_row.position.offset < blob_row.position.length
            ):
                assert device.log.read_record(blob_row.position)[-blob_row.body_bytes :] == content


@pytest.mark.parametrize(("hole_bytes", "filler"), [(40, b"?"), (40, b"\0"), (400, b"\0")])
def test_hole_in_synced_data_loses_only_nearby_records(hole_bytes: int, filler: bytes) -> None:
    """A device that may have lost a register enters doubt and joins no quorum."""
    groups = [[("register", register(2 * n)), ("register", register(2 * n + 1))] for n in range(6)]
    written = WrittenLog(*groups, [("register", register(99))])
    data = bytes(written.disk_state.files[SEGMENT])
    record_bytes = written.starts[1] // 2
    hit = 2 + hole_bytes // record_bytes
    for start in range(0, written.starts[6] - hole_bytes, 13):
        end = start + hole_bytes
        device = written.recover(data[:start] + filler * hole_bytes + data[end:])
        missing = [n for n in range(12) if device.register(RANGE, b"name %d" % n) is None]
        assert len(missing) <= 2 * hit, start
        assert bool(device.state.doubt) == bool(missing)
        assert all(abs(n * record_bytes - start) < 2 * hit * record_bytes for n in missing)
        assert device.register(RANGE, b"name 99") is not None


@pytest.mark.parametrize(("hole_bytes", "filler"), [(60, b"?"), (160, b"\0"), (512, b"\0")])
def test_hole_in_sealed_segment_loses_at_most_its_tail(hole_bytes: int, filler: bytes) -> None:
    """No later group allows recovery to resynchronize, but the device still opens."""
    groups = [[("register", register(2 * n)), ("register", register(2 * n + 1))] for n in range(3)]
    written = WrittenLog(*groups, [("register", register(99))], roll_after=2)
    data = bytes(written.disk_state.files[SEGMENT])
    for start in range(0, len(data), 13):
        end = min(start + hole_bytes, len(data))
        device = written.recover(data[:start] + filler * (end - start) + data[end:])
        missing = [n for n in range(6) if device.register(RANGE, b"name %d" % n) is None]
        assert bool(device.state.doubt) >= bool(missing), start
        assert device.register(RANGE, b"name 99") is not None


@pytest.mark.parametrize("sealed", [True, False])
def test_unreadable_sector_is_treated_as_damage(sealed: bool) -> None:
    """The device opens without the lost records, enters doubt and accepts writes."""
    groups = [[("register", register(2 * n)), ("register", register(2 * n + 1))] for n in range(30)]
    written = WrittenLog(*groups, [("register", register(99))], roll_after=29 if sealed else -1)
    data = bytes(written.disk_state.files[SEGMENT])
    for start in range(0, len(data) - 4096, 4096):
        device = written.recover(data, unreadable=range(start, start + 4096))
        missing = [n for n in range(60) if device.register(RANGE, b"name %d" % n) is None]
        assert device.state.doubt
        assert 0 < len(missing) < 30

        async def write(_: World, device: Device = device) -> None:
            results: list[OSError | None] = []
            name, record = register(100)
            device.write_register(record.accept(RANGE, name), record.body, results.append)
            await device.log.wait_idle()
            assert results == [None]

        run(write)


def test_completely_unreadable_disk_is_not_opened() -> None:
    """Widespread read errors indicate a disk fault, so the data is not discarded."""
    written = WrittenLog([("blob", (b"e" * 16, bytes(500_000)))], [("register", register(0))])
    data = bytes(written.disk_state.files[SEGMENT])
    with pytest.raises(OSError, match="cannot be read"):
        written.recover(data, unreadable=range(len(data)))


@pytest.mark.parametrize("closed", [True, False])
def test_hole_in_last_group_is_damage_if_a_mark_follows(closed: bool) -> None:
    """Without a mark, recovery cannot know that the group was synced and acknowledged."""
    written = WrittenLog([("register", register(0))], [("register", register(1))], closed=closed)
    data = bytes(written.disk_state.files[SEGMENT])
    at = data.index(b"name 1")
    device = written.recover(data[: at - 30] + b"?" * 60 + data[at + 30 :])
    assert device.register(RANGE, b"name 1") is None
    assert bool(device.state.doubt) == closed


@pytest.mark.parametrize("body_bytes", [9_000, 60_000])
def test_flipped_bit_in_large_body_spares_rest_of_last_group(
    body_bytes: int,
) -> None:
    """The body is too large to try every bit flip.

    A torn write would leave zeros, so a body without them counts as damaged and not torn.
    """
    meta = random.Random(1).randbytes(body_bytes)
    large = StoredRegister(pack_ballot(0, 1000, 1), wire.LIVE, 7, 0, b"sum", meta, b"inline")
    group = [("register", register(1)), ("register", (b"large", large)), ("register", register(2))]
    written = WrittenLog([("register", register(0))], group)
    data = written.disk_state.files[SEGMENT]
    at = data.index(meta) + 5000
    device = written.recover(data[:at] + bytes((data[at] ^ 1,)) + data[at + 1 :])
    assert device.register_count == 4
    row = device.register(RANGE, b"large")
    assert row is not None
    assert row.damaged
    device = written.recover(data[:at] + bytes(512) + data[at + 512 :])
    assert device.register_count == 2, "it may never have been acknowledged"


def test_damaged_drop_list_does_not_cause_doubt() -> None:
    """A corrupt entry matches no blob, and the record cannot have held a register."""
    written = WrittenLog([("register", register(0))])
    blobs = [random.Random(n).randbytes(16) for n in range(3000)]

    async def drop(world: World) -> None:
        device = Device(world.env(), SimDisk(written.disk_state), MemoryIndex(), IDENTITY)
        device.write_blob(
            wire.PutBlob(blobs[0], 0, RANGE, 1, block_sums(b"x")), b"x", lambda _: None
        )
        await device.log.wait_idle()
        device.write_drop(blobs, lambda _: None)
        await device.log.wait_idle()

    run(drop)
    data = written.disk_state.files[SEGMENT]
    at = data.index(blobs[2000])
    device = written.recover(data[:at] + b"?" + data[at + 1 :])
    assert not device.state.doubt
    assert device.blob_count == 0


@pytest.mark.parametrize("torn_bytes", [60, 100, 300, 900])
def test_hole_is_damage_once_next_group_was_started(torn_bytes: int) -> None:
    """Any written sector of the next group proves that the previous group was synced.

    Only the records that the hole hit are lost.
    """
    groups = [[("register", register(n)) for n in range(5 * k, 5 * k + 5)] for k in range(3)]
    written = WrittenLog(*groups)
    data = bytearray(written.disk_state.files[SEGMENT])
    at, start = data.index(b"name 6"), written.starts[2]
    data[at - 30 : at + 30] = b"?" * 60
    data[start : start + torn_bytes] = bytes(torn_bytes)
    device = written.recover(bytes(data))
    missing = [n for n in range(10) if device.register(RANGE, b"name %d" % n) is None]
    assert missing == [6]
    assert device.state.doubt


def test_hole_in_last_group_is_damage_after_reopen() -> None:
    """The previous process did not write a closing mark, so the next process does."""
    written = WrittenLog([("register", register(0))], [("register", register(1))])

    async def work(world: World) -> None:
        device = Device(world.env(), SimDisk(written.disk_state), MemoryIndex(), IDENTITY)
        device.log.close_group()
        await device.log.wait_idle()

    run(work)
    data = written.disk_state.files[SEGMENT]
    at = data.index(b"name 1")
    device = written.recover(data[: at - 30] + b"?" * 60 + data[at + 30 :])
    assert device.register(RANGE, b"name 1") is None
    assert device.state.doubt


def test_marks_are_found_after_device_loses_its_key() -> None:
    """The marks before a hole reveal the key of the marks after it."""
    written = WrittenLog(*([("register", register(n))] for n in range(50)))
    del written.disk_state.files["state.json"]
    save_state(SimDisk(written.disk_state), DeviceState(b"another key" + bytes(5)))
    data, at = bytes(written.disk_state.files[SEGMENT]), written.starts[5]
    device = written.recover(data[:at] + bytes(400) + data[at + 400 :])
    assert device.register_count > 45
    assert device.state.doubt


def test_device_killed_during_recovery_stays_in_doubt() -> None:
    """The index may claim to cover the whole log only after the doubt is persisted."""
    built = WrittenLog(*([("register", register(n))] for n in range(4)))
    disk_state = built.disk_state
    at = disk_state.files[SEGMENT].index(b"name 1")
    disk_state.files[SEGMENT][at - 30 : at + 30] = b"?" * 60

    class Killed(SimDisk):
        """Disk of a process that dies just before it persists its doubt."""

        def write_file(self, path: str, data: bytes) -> None:
            if b'"doubt":0' not in data:
                raise OSError(errno.EIO, "killed")
            super().write_file(path, data)

    async def work(world: World) -> None:
        index = MemoryIndex()
        with pytest.raises(OSError, match="killed"):
            Device(world.env(), Killed(disk_state), index, IDENTITY)
        device = Device(world.env(), SimDisk(disk_state), index.crash(), IDENTITY)
        assert device.register(RANGE, b"name 1") is None
        assert device.state.doubt

    run(work)


def test_record_lost_during_index_replay_causes_doubt() -> None:
    """A failed index commit replays the log, in which a record has become corrupt."""
    written = WrittenLog([("register", register(0))])

    async def work(world: World) -> None:
        index = MemoryIndex()
        device = Device(world.env(), SimDisk(written.disk_state), index, IDENTITY)
        for number in range(1, 4):
            name, record = register(number)
            device.write_register(record.accept(RANGE, name), record.body, lambda _: None)
            await device.log.wait_idle()
        data = written.disk_state.files[SEGMENT]
        at = data.index(b"name 1")
        data[at - 30 : at + 30] = b"?" * 60
        index.full = True
        device.commit_index()
        assert device.register(RANGE, b"name 1") is None
        assert device.register(RANGE, b"name 3") is not None
        assert device.state.doubt

    run(work)


def test_next_accept_repairs_damaged_register() -> None:
    """An accept with the same or a newer ballot restores the register."""
    written = WrittenLog(FIRST_GROUP, LAST_GROUP, roll_after=0)
    data = bytearray(written.disk_state.files[SEGMENT])
    start, _ = body_ranges(bytes(data))[0]
    data[start] ^= 1
    device = written.recover(bytes(data))
    name, record = register(0)
    row = device.register(RANGE, name)
    assert row is not None
    assert row.damaged
    assert row.summary == row.meta == b""

    async def heal(_: World) -> None:
        results: list[OSError | None] = []
        device.write_register(record.accept(RANGE, name), record.body, results.append)
        await device.log.wait_idle()
        assert results == [None]

    run(heal)
    assert read_state(device) == written.states[-1]
    check_derived(device, written.states[-1])


def test_forged_record_inside_body_is_never_recovered() -> None:
    """An object may contain a copy of a log, whose records must not be recovered."""
    name, record = register(666)
    head = records.encode_head(
        records.RegisterHead(
            record.ballot, wire.LIVE, 7, 0, wire.digest_of(record.body), 3, len(record.meta)
        )
    )
    forged = records.encode_prefix(records.REGISTER, RANGE + name, head, len(record.body), 0)
    body = (forged + record.body) * 5
    written = WrittenLog([("blob", (b"e" * 16, body))], [("register", register(0))])
    data = bytes(written.disk_state.files[SEGMENT])
    for at in range(48, data.index(forged) + 20):
        try:
            device = written.recover(data[:at] + bytes((data[at] ^ 0x02,)) + data[at + 1 :])
        except Corrupt:
            continue
        assert device.register(RANGE, name) is None


@pytest.mark.parametrize("listed", [True, False])
def test_log_shorter_than_index_causes_doubt(listed: bool) -> None:
    """The index is rejected, and the device reopens without it and in doubt."""
    disk_state = WrittenLog(FIRST_GROUP, LAST_GROUP).disk_state

    async def work(world: World) -> None:
        index = MemoryIndex()
        Device(world.env(), SimDisk(disk_state), index, IDENTITY)
        del disk_state.files[SEGMENT][-10:]
        if not listed:
            del disk_state.files["log/segments"]
        index = index.crash()
        with pytest.raises(Corrupt, match="some of the log is missing"):
            Device(world.env(), SimDisk(disk_state), index, IDENTITY)
        assert Device(world.env(), SimDisk(disk_state), index.crash(), IDENTITY).state.doubt

    run(work)


def test_index_of_another_log_is_rebuilt() -> None:
    """The foreign index ends on a record boundary, so its length does not reveal it."""
    local, foreign = (
        WrittenLog([("register", register(1))]),
        WrittenLog([("register", register(2))]),
    )

    async def work(world: World) -> None:
        save_state(SimDisk(foreign.disk_state), DeviceState(b"t" * 16))
        index = MemoryIndex()
        Device(world.env(), SimDisk(foreign.disk_state), index, IDENTITY)
        with pytest.raises(Corrupt, match="another log"):
            Device(world.env(), SimDisk(local.disk_state), index, IDENTITY)
        device = Device(world.env(), SimDisk(local.disk_state), index.crash(), IDENTITY)
        assert device.register(RANGE, b"name 1") is not None
        assert device.register(RANGE, b"name 2") is None

    run(work)


@pytest.mark.parametrize("kind", sorted(records.KINDS))
@pytest.mark.parametrize("more", [False, True])
def test_corrupt_kind_byte_never_silently_loses_a_record(kind: int, more: bool) -> None:
    """Recovery may silently skip a blob or drop list, but not a promise or register.

    This holds even if a second header byte is corrupt (`more`).
    """
    disk_state = DiskState(random.Random(1), no_faults())

    async def work(world: World) -> None:
        device = Device(world.env(), SimDisk(disk_state), MemoryIndex(), IDENTITY)
        record = register(1)[1]
        device.write_ceiling(10**17, lambda _: None)
        device.write_register(record.accept(RANGE, b"n"), record.body, lambda _: None)
        await device.log.wait_idle()
        device.log.close_group()
        await device.log.wait_idle()
        original_files = dict(disk_state.files)
        for scanned in list(device.log.scan(1)):
            disk_state.files = {path: bytearray(data) for path, data in original_files.items()}
            disk_state.files[SEGMENT][scanned.position.offset + len(records.MAGIC)] = kind
            disk_state.files[SEGMENT][scanned.position.offset + 16] ^= 0xFF * more
            again = Device(world.env(), SimDisk(disk_state), MemoryIndex(), IDENTITY)
            has_all = again.stored_ceiling_us == 10**17 and again.register(RANGE, b"n") is not None
            assert (again.state.doubt or has_all) if more else has_all

    run(work)


def test_misdirected_index_row_is_detected_by_key() -> None:
    """A row that points at another blob's record must not serve those bytes.

    The object server's tests cover the same case.
    """
    written = WrittenLog([("blob", (b"a" * 16, b"one")), ("blob", (b"b" * 16, b"two"))])
    device = written.recover(bytes(written.disk_state.files[SEGMENT]))
    other = device.index.get(device.blob_key(b"b" * 16, 0))
    assert other is not None
    device.index.put(device.blob_key(b"a" * 16, 0), other)
    with pytest.raises(AssertionError):
        read_state(device)
