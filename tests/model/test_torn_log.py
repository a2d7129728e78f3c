"""Logs that end anywhere and logs with a bad byte: recovery tells a torn tail from damage, and never guesses."""

from __future__ import annotations

import errno
import random
from typing import Any

import pytest

from core.ballot import make_ballot
from core.checksum import block_sums
from core.errors import Corrupt
from objectd import wire
from objectd.device import Device, DeviceIdentity
from objectd.index.memory import MemoryIndex
from objectd.log import record as records
from objectd.state import DeviceState, save_state
from sim.disk import DiskState, SimDisk
from sim.faults import quiet
from tests.model.device_state import Kept, State, check_derived, state_of
from tests.support.virtual_time import World, run

IDENTITY = DeviceIdentity(0, "d0", "test", 2, 9)
RANGE = b"r" * 16
SEGMENT = "log/00000001.seg"


def register(number: int, version: int = 1) -> tuple[bytes, Kept]:
    kept = Kept(
        make_ballot(0, version * 1000, 1), wire.LIVE, 7, 0, b"sum", b"m" * 40, b"inline%d" % version
    )
    return b"name %d" % number, kept


class Built:
    """A device's files after some groups of writes, and what must be in them."""

    def __init__(
        self,
        *groups: list[tuple[str, Any]],
        roll_after: int = -1,
        ahead_bytes: int = 0,
        closed: bool = False,
    ) -> None:
        self.platter = DiskState(random.Random(1), quiet())
        self.platter.ahead_bytes = ahead_bytes
        self.states = [State()]
        self.starts: list[int] = []

        async def work(world: World) -> None:
            device = Device(world.env(), SimDisk(self.platter), MemoryIndex(), IDENTITY)
            for number, group in enumerate(groups):
                self.starts.append(device.log.position[1])
                await self._write(device, group)
                if number == roll_after:
                    device.log.roll()
            if closed:
                device.log.close_group()
                await device.log.idle()

        run(work)

    async def _write(self, device: Device, group: list[tuple[str, Any]]) -> None:
        state = self.states[-1].copy()
        answers: list[OSError | None] = []
        for kind, value in group:
            if kind == "register":
                name, kept = value
                device.write_register(kept.accept(RANGE, name), kept.body, answers.append)
                state.accept((RANGE, name), kept)
            else:
                head = wire.PutBlob(value[0], 0, RANGE, len(value[1]), block_sums(value[1]))
                device.write_blob(head, value[1], answers.append)
                state.blobs[value[0], 0] = value[1]
        await device.log.idle()
        assert answers == [None] * len(group)
        self.states.append(state)

    def recover(self, data: bytes, segment: str = SEGMENT, unreadable: range = range(0)) -> Device:
        """A device on these bytes, its index lost. Recovering it twice must change nothing."""
        platter = DiskState(random.Random(1), quiet())
        platter.unreadable[segment] = unreadable
        platter.files = {path: bytearray(content) for path, content in self.platter.files.items()}
        platter.files[segment] = bytearray(data)

        async def work(world: World) -> Device:
            index = MemoryIndex()
            Device(world.env(), SimDisk(platter), index, IDENTITY)
            again = Device(world.env(), SimDisk(platter), index.crash(), IDENTITY)
            assert again.recovered_records == 0
            return Device(world.env(), SimDisk(platter), MemoryIndex(), IDENTITY)

        return run(work)


LAST = [
    ("register", register(1, 2)),
    ("blob", (b"b" * 16, b"bytes of a blob" * 4)),
    ("register", register(3)),
]


def test_a_log_cut_anywhere_in_its_last_group_keeps_all_before_it() -> None:
    """Every length: each record of the last group is whole or absent, in the order of writing.

    Every other time zeros follow, as they do where small groups are written over them.
    """
    built = Built([("register", register(0)), ("register", register(1))], LAST)
    data = bytes(built.platter.files[SEGMENT])
    allowed = [built.states[1]]
    for kind, value in LAST:
        state = allowed[-1].copy()
        if kind == "register":
            state.accept((RANGE, value[0]), value[1])
        else:
            state.blobs[value[0], 0] = value[1]
        allowed.append(state)
    seen = set()
    for length in range(built.starts[1], len(data) + 1):
        device = built.recover(data[:length] + bytes(500 * (length % 2)))
        state = state_of(device)
        check_derived(device, state)
        assert state in allowed, f"cut at {length}"
        seen.add(allowed.index(state))
    assert seen == {0, 1, 2, 3}


def test_zeros_written_ahead_are_in_no_sealed_segment() -> None:
    """They lie behind the last segment only, where recovery cuts them off."""
    built = Built([("register", register(0))], LAST, roll_after=0, ahead_bytes=500)
    segments = sorted(name for name in built.platter.files if name.endswith(".seg"))
    first, second = (bytes(built.platter.files[name]) for name in segments)
    assert not first.endswith(bytes(500))
    assert second.endswith(bytes(500))
    device = built.recover(second, "log/00000002.seg")
    assert state_of(device) == built.states[-1]
    assert device.log.position == (2, len(second) - 500)


def test_a_log_with_holes_in_its_last_group_keeps_all_before_it() -> None:
    """A sector in the middle never made it: what it touched is absent, nothing before it is lost."""
    built = Built([("register", register(0)), ("register", register(1))], LAST)
    data = bytes(built.platter.files[SEGMENT])
    for start in range(built.starts[1], len(data), 7):
        holed = data[:start] + bytes(min(64, len(data) - start)) + data[start + 64 :]
        device = built.recover(holed[: len(data)])
        state = state_of(device)
        check_derived(device, state)
        before, after = built.states[1], built.states[2]
        for key, kept in state.registers.items():
            assert kept in {before.registers.get(key), after.registers[key]}
        assert before.registers.keys() <= state.registers.keys()
        assert state.blobs in ({}, after.blobs)


def body_ranges(data: bytes) -> list[tuple[int, int]]:
    """Where the bodies of a segment's registers and blobs are."""
    found = []
    offset = 0
    while offset < len(data):
        header = records.decode_header(data[offset:])
        if header.body_bytes:
            found.append((offset + header.total - header.body_bytes, offset + header.total))
        offset += header.total
    return found


FIRST = [
    ("register", register(0)),
    ("blob", (b"a" * 16, b"first blob" * 9)),
    ("register", register(1)),
]


@pytest.mark.parametrize("sealed", [True, False])
def test_a_bad_byte_in_a_synced_body_costs_its_own_record_only(sealed: bool) -> None:
    """A register is known to be damaged (its ballot stays), a blob does not verify; all else is there."""
    built = Built(FIRST, LAST, [("register", register(9))], roll_after=0 if sealed else -1)
    data = bytes(built.platter.files[SEGMENT])
    end = built.starts[1] or len(data)
    costs = (1, 1, 0)  # the third record was written again later, so it no longer matters
    for (start, stop), cost in zip(body_ranges(data[:end]), costs, strict=True):
        for at in (start, (start + stop) // 2, stop - 1):
            device = built.recover(data[:at] + bytes((data[at] ^ 0x10,)) + data[at + 1 :])
            damaged = bad = 0
            for number in (0, 1, 3, 9):
                row = device.register(RANGE, b"name %d" % number)
                assert row is not None
                assert row.ballot == built.states[-1].registers[RANGE, b"name %d" % number].ballot
                damaged += row.damaged
            for (blob, fragment), content in built.states[-1].blobs.items():
                held = device.blob(blob, fragment)
                assert held is not None
                body = device.log.read_record(held.place)[-held.body_bytes :]
                bad += body != content
            assert damaged + bad == cost
            assert device.stats(RANGE).live_count == 4


@pytest.mark.parametrize("sealed", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_flipped_bit_anywhere_costs_no_more_than_its_record(sealed: bool) -> None:
    """Every register is there, whole or known to be damaged: in a sealed segment, and in the last group of the one that was written."""
    built = Built(FIRST, LAST, roll_after=0 if sealed else -1)
    data = bytes(built.platter.files[SEGMENT])
    final = built.states[-1]
    for at in range(len(data)):
        spoiled = data[:at] + bytes((data[at] ^ 0x01,)) + data[at + 1 :]
        device = built.recover(spoiled)
        assert not device.state.doubt
        for (_, name), kept in final.registers.items():
            row = device.register(RANGE, name)
            assert row is not None, f"a register was forgotten, byte {at}"
            assert row.ballot == kept.ballot
            assert row.damaged or row.summary + row.meta == kept.summary + kept.meta
        for (blob, fragment), content in final.blobs.items():
            held = device.blob(blob, fragment)
            if held is not None and not 0 <= at - held.place.offset < held.place.length:
                assert device.log.read_record(held.place)[-held.body_bytes :] == content


@pytest.mark.parametrize(("hole_bytes", "filler"), [(40, b"?"), (40, b"\0"), (400, b"\0")])
def test_a_hole_in_what_was_synced_costs_what_it_hit(hole_bytes: int, filler: bytes) -> None:
    """All other records are there, and a device that may have forgotten a register takes part in no decision."""
    groups = [[("register", register(2 * n)), ("register", register(2 * n + 1))] for n in range(6)]
    built = Built(*groups, [("register", register(99))])
    data = bytes(built.platter.files[SEGMENT])
    record_bytes = built.starts[1] // 2
    hit = 2 + hole_bytes // record_bytes
    for start in range(0, built.starts[6] - hole_bytes, 13):
        end = start + hole_bytes
        device = built.recover(data[:start] + filler * hole_bytes + data[end:])
        missing = [n for n in range(12) if device.register(RANGE, b"name %d" % n) is None]
        assert len(missing) <= 2 * hit, start
        assert bool(device.state.doubt) == bool(missing)
        assert all(abs(n * record_bytes - start) < 2 * hit * record_bytes for n in missing)
        assert device.register(RANGE, b"name 99") is not None


@pytest.mark.parametrize(("hole_bytes", "filler"), [(60, b"?"), (160, b"\0"), (512, b"\0")])
def test_a_hole_in_the_last_group_of_a_sealed_segment_costs_the_rest_of_it_at_most(
    hole_bytes: int, filler: bytes
) -> None:
    """Nothing follows by which the rest could be told apart; the device opens all the same."""
    groups = [[("register", register(2 * n)), ("register", register(2 * n + 1))] for n in range(3)]
    built = Built(*groups, [("register", register(99))], roll_after=2)
    data = bytes(built.platter.files[SEGMENT])
    for start in range(0, len(data), 13):
        end = min(start + hole_bytes, len(data))
        device = built.recover(data[:start] + filler * (end - start) + data[end:])
        missing = [n for n in range(6) if device.register(RANGE, b"name %d" % n) is None]
        assert bool(device.state.doubt) >= bool(missing), start
        assert device.register(RANGE, b"name 99") is not None


@pytest.mark.parametrize("sealed", [True, False])
def test_a_sector_that_cannot_be_read_is_damage_like_any_other(sealed: bool) -> None:
    """The device opens without what was there, learns it again, and takes writes."""
    groups = [[("register", register(2 * n)), ("register", register(2 * n + 1))] for n in range(30)]
    built = Built(*groups, [("register", register(99))], roll_after=29 if sealed else -1)
    data = bytes(built.platter.files[SEGMENT])
    for start in range(0, len(data) - 4096, 4096):
        device = built.recover(data, unreadable=range(start, start + 4096))
        missing = [n for n in range(60) if device.register(RANGE, b"name %d" % n) is None]
        assert device.state.doubt
        assert 0 < len(missing) < 30

        async def write(_: World, device: Device = device) -> None:
            answers: list[OSError | None] = []
            name, kept = register(100)
            device.write_register(kept.accept(RANGE, name), kept.body, answers.append)
            await device.log.idle()
            assert answers == [None]

        run(write)


def test_a_disk_that_reads_nothing_is_not_opened() -> None:
    """Many bad places are no damage of the log: what is on such a disk is not given up."""
    built = Built([("blob", (b"e" * 16, bytes(500_000)))], [("register", register(0))])
    data = bytes(built.platter.files[SEGMENT])
    with pytest.raises(OSError, match="cannot be read"):
        built.recover(data, unreadable=range(len(data)))


@pytest.mark.parametrize("closed", [True, False])
def test_a_hole_in_the_last_group_is_damage_once_a_mark_follows(closed: bool) -> None:
    """Without one nobody can tell whether it was ever synced, and so acknowledged."""
    built = Built([("register", register(0))], [("register", register(1))], closed=closed)
    data = bytes(built.platter.files[SEGMENT])
    at = data.index(b"name 1")
    device = built.recover(data[: at - 30] + b"?" * 60 + data[at + 30 :])
    assert device.register(RANGE, b"name 1") is None
    assert bool(device.state.doubt) == closed


@pytest.mark.parametrize("body_bytes", [9_000, 60_000])
def test_a_flipped_bit_in_a_large_body_costs_no_other_record_of_the_last_group(
    body_bytes: int,
) -> None:
    """Too many bits to try them all; but what a torn write leaves out is zeros, and there are none."""
    meta = random.Random(1).randbytes(body_bytes)
    large = Kept(make_ballot(0, 1000, 1), wire.LIVE, 7, 0, b"sum", meta, b"inline")
    group = [("register", register(1)), ("register", (b"large", large)), ("register", register(2))]
    built = Built([("register", register(0))], group)
    data = built.platter.files[SEGMENT]
    at = data.index(meta) + 5000
    device = built.recover(data[:at] + bytes((data[at] ^ 1,)) + data[at + 1 :])
    assert device.register_count == 4
    row = device.register(RANGE, b"large")
    assert row is not None
    assert row.damaged
    device = built.recover(data[:at] + bytes(512) + data[at + 512 :])
    assert device.register_count == 2, "it may never have been acknowledged"


def test_damage_of_a_long_list_of_dropped_blobs_costs_nothing_else() -> None:
    """What is wrong in it names no blob; no register can have been there, so the device need not learn again."""
    built = Built([("register", register(0))])
    blobs = [random.Random(n).randbytes(16) for n in range(3000)]

    async def drop(world: World) -> None:
        device = Device(world.env(), SimDisk(built.platter), MemoryIndex(), IDENTITY)
        device.write_blob(
            wire.PutBlob(blobs[0], 0, RANGE, 1, block_sums(b"x")), b"x", lambda _: None
        )
        await device.log.idle()
        device.write_drop(blobs, lambda _: None)
        await device.log.idle()

    run(drop)
    data = built.platter.files[SEGMENT]
    at = data.index(blobs[2000])
    device = built.recover(data[:at] + b"?" + data[at + 1 :])
    assert not device.state.doubt
    assert device.blob_count == 0


@pytest.mark.parametrize("torn_bytes", [60, 100, 300, 900])
def test_a_hole_is_damage_once_the_next_group_was_begun(torn_bytes: int) -> None:
    """Its first sectors never made it, others did: so the group before was synced, and only what was hit of it is lost."""
    groups = [[("register", register(n)) for n in range(5 * k, 5 * k + 5)] for k in range(3)]
    built = Built(*groups)
    data = bytearray(built.platter.files[SEGMENT])
    at, start = data.index(b"name 6"), built.starts[2]
    data[at - 30 : at + 30] = b"?" * 60
    data[start : start + torn_bytes] = bytes(torn_bytes)
    device = built.recover(bytes(data))
    missing = [n for n in range(10) if device.register(RANGE, b"name %d" % n) is None]
    assert missing == [6]
    assert device.state.doubt


def test_a_hole_in_the_last_group_of_a_device_that_was_opened_again_is_damage() -> None:
    """The process before had no time for a mark, so the next one writes it."""
    built = Built([("register", register(0))], [("register", register(1))])

    async def work(world: World) -> None:
        device = Device(world.env(), SimDisk(built.platter), MemoryIndex(), IDENTITY)
        device.log.close_group()
        await device.log.idle()

    run(work)
    data = built.platter.files[SEGMENT]
    at = data.index(b"name 1")
    device = built.recover(data[: at - 30] + b"?" * 60 + data[at + 30 :])
    assert device.register(RANGE, b"name 1") is None
    assert device.state.doubt


def test_marks_are_found_by_a_device_that_has_lost_its_key() -> None:
    """Those before a hole tell the key of those behind it."""
    built = Built(*([("register", register(n))] for n in range(50)))
    del built.platter.files["state.json"]
    save_state(SimDisk(built.platter), DeviceState(b"another key" + bytes(5)))
    data, at = bytes(built.platter.files[SEGMENT]), built.starts[5]
    device = built.recover(data[:at] + bytes(400) + data[at + 400 :])
    assert device.register_count > 45
    assert device.state.doubt


def test_a_device_killed_while_it_recovers_is_in_doubt_all_the_same() -> None:
    """The index may say that all of the log is in it only once the doubt is on the device."""
    built = Built(*([("register", register(n))] for n in range(4)))
    platter = built.platter
    at = platter.files[SEGMENT].index(b"name 1")
    platter.files[SEGMENT][at - 30 : at + 30] = b"?" * 60

    class Killed(SimDisk):
        """Of a process that dies where it would write down its doubt."""

        def write_file(self, path: str, data: bytes) -> None:
            if b'"doubt":0' not in data:
                raise OSError(errno.EIO, "killed")
            super().write_file(path, data)

    async def work(world: World) -> None:
        index = MemoryIndex()
        with pytest.raises(OSError, match="killed"):
            Device(world.env(), Killed(platter), index, IDENTITY)
        device = Device(world.env(), SimDisk(platter), index.crash(), IDENTITY)
        assert device.register(RANGE, b"name 1") is None
        assert device.state.doubt

    run(work)


def test_what_is_missed_when_the_index_is_brought_up_to_date_again_casts_doubt_too() -> None:
    """A commit failed, so the log is read again, and a record in it has gone bad meanwhile."""
    built = Built([("register", register(0))])

    async def work(world: World) -> None:
        index = MemoryIndex()
        device = Device(world.env(), SimDisk(built.platter), index, IDENTITY)
        for number in range(1, 4):
            name, kept = register(number)
            device.write_register(kept.accept(RANGE, name), kept.body, lambda _: None)
            await device.log.idle()
        data = built.platter.files[SEGMENT]
        at = data.index(b"name 1")
        data[at - 30 : at + 30] = b"?" * 60
        index.full = True
        device.commit_index()
        assert device.register(RANGE, b"name 1") is None
        assert device.register(RANGE, b"name 3") is not None
        assert device.state.doubt

    run(work)


def test_a_damaged_register_is_healed_by_the_next_accept() -> None:
    """A repeated accept of the same ballot, or a newer one, makes it whole again."""
    built = Built(FIRST, LAST, roll_after=0)
    data = bytearray(built.platter.files[SEGMENT])
    start, _ = body_ranges(bytes(data))[0]
    data[start] ^= 1
    device = built.recover(bytes(data))
    name, kept = register(0)
    row = device.register(RANGE, name)
    assert row is not None
    assert row.damaged
    assert row.summary == row.meta == b""

    async def heal(_: World) -> None:
        answers: list[OSError | None] = []
        device.write_register(kept.accept(RANGE, name), kept.body, answers.append)
        await device.log.idle()
        assert answers == [None]

    run(heal)
    assert state_of(device) == built.states[-1]
    check_derived(device, built.states[-1])


def test_a_forged_record_inside_a_body_is_never_found() -> None:
    """A client's object may be a copy of a log; damage around it must not bring its records to life."""
    name, kept = register(666)
    head = records.encode_head(
        records.RegisterHead(
            kept.ballot, wire.LIVE, 7, 0, wire.digest_of(kept.body), 3, len(kept.meta)
        )
    )
    forged = records.encode_prefix(records.REGISTER, RANGE + name, head, len(kept.body), 0)
    body = (forged + kept.body) * 5
    built = Built([("blob", (b"e" * 16, body))], [("register", register(0))])
    data = bytes(built.platter.files[SEGMENT])
    for at in range(48, data.index(forged) + 20):
        try:
            device = built.recover(data[:at] + bytes((data[at] ^ 0x02,)) + data[at + 1 :])
        except Corrupt:
            continue
        assert device.register(RANGE, name) is None


@pytest.mark.parametrize("listed", [True, False])
def test_a_log_shorter_than_its_index_has_lost_something(listed: bool) -> None:
    """Nothing may be built on that index; the device opens without it, and learns again."""
    platter = Built(FIRST, LAST).platter

    async def work(world: World) -> None:
        index = MemoryIndex()
        Device(world.env(), SimDisk(platter), index, IDENTITY)
        del platter.files[SEGMENT][-10:]
        if not listed:
            del platter.files["log/segments"]
        index = index.crash()
        with pytest.raises(Corrupt, match="some of the log is missing"):
            Device(world.env(), SimDisk(platter), index, IDENTITY)
        assert Device(world.env(), SimDisk(platter), index.crash(), IDENTITY).state.doubt

    run(work)


def test_the_index_of_another_log_is_made_again() -> None:
    """It ends where a record of this one does, so that nothing else would tell."""
    ours, theirs = Built([("register", register(1))]), Built([("register", register(2))])

    async def work(world: World) -> None:
        save_state(SimDisk(theirs.platter), DeviceState(b"t" * 16))
        index = MemoryIndex()
        Device(world.env(), SimDisk(theirs.platter), index, IDENTITY)
        with pytest.raises(Corrupt, match="another log"):
            Device(world.env(), SimDisk(ours.platter), index, IDENTITY)
        device = Device(world.env(), SimDisk(ours.platter), index.crash(), IDENTITY)
        assert device.register(RANGE, b"name 1") is not None
        assert device.register(RANGE, b"name 2") is None

    run(work)


@pytest.mark.parametrize("kind", sorted(records.KINDS))
@pytest.mark.parametrize("more", [False, True])
def test_no_record_is_lost_for_being_taken_for_another_kind(kind: int, more: bool) -> None:
    """A blob, or a list of them, may be passed over in silence; a promise and a register may not, even when `more` is wrong."""
    platter = DiskState(random.Random(1), quiet())

    async def work(world: World) -> None:
        device = Device(world.env(), SimDisk(platter), MemoryIndex(), IDENTITY)
        kept = register(1)[1]
        device.write_ceiling(10**17, lambda _: None)
        device.write_register(kept.accept(RANGE, b"n"), kept.body, lambda _: None)
        await device.log.idle()
        device.log.close_group()
        await device.log.idle()
        whole = dict(platter.files)
        for met in list(device.log.scan(1)):
            platter.files = {path: bytearray(data) for path, data in whole.items()}
            platter.files[SEGMENT][met.place.offset + len(records.MAGIC)] = kind
            platter.files[SEGMENT][met.place.offset + 16] ^= 0xFF * more
            again = Device(world.env(), SimDisk(platter), MemoryIndex(), IDENTITY)
            has_all = again.stored_ceiling_us == 10**17 and again.register(RANGE, b"n") is not None
            assert (again.state.doubt or has_all) if more else has_all

    run(work)


def test_a_misdirected_row_is_noticed_by_the_key() -> None:
    """A row that points at another blob's record must not serve its bytes (see the server's tests)."""
    built = Built([("blob", (b"a" * 16, b"one")), ("blob", (b"b" * 16, b"two"))])
    device = built.recover(bytes(built.platter.files[SEGMENT]))
    other = device.index.get(device.blob_key(b"b" * 16, 0))
    assert other is not None
    device.index.put(device.blob_key(b"a" * 16, 0), other)
    with pytest.raises(AssertionError):
        state_of(device)
