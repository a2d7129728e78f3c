"""Model test that a device never loses an acknowledged write.

The faults are crashes, torn log tails, lost indexes, compaction and full disks. After any sequence
of operations and a crash, every acknowledged write is present. Every other write is either complete
or absent. A second recovery changes nothing.
"""

from __future__ import annotations

import asyncio
import random
from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from core.ballot import pack_ballot
from core.checksum import block_sums
from core.errors import Corrupt
from objectd import wire
from objectd.device import FULL_RESERVE_BYTES, Device
from objectd.identity import DeviceIdentity
from objectd.index.memory import MemoryIndex
from objectd.log.hints import HintWriter, hint_path
from objectd.maintenance import compact
from sim.disk import DiskState, SimDisk
from sim.env import SimEnv
from sim.faults import no_faults
from sim.loop import SimLoop
from tests.model.device_state import DeviceModel, StoredRegister, check_derived, read_state

IDENTITY = DeviceIdentity(0, "d0", "test", 2, 9)
RANGES = (b"r" * 16, b"s" * 16)
NAMES = (b"", b"a", b"b/c", "é".encode(), b"n" * 439, b"n" * 440, b"n" * 441, b"n" * 1000 + b"z")
BLOBS = tuple(b"%016d" % number for number in range(3))
CAPACITY = FULL_RESERVE_BYTES + (1 << 20)


def register_write(
    range_number: int, name_number: int, version: int
) -> tuple[str, Any, StoredRegister]:
    """Return a register write derived deterministically from the arguments.

    A ballot must always identify the same value.
    """
    rng = random.Random(f"{range_number} {name_number} {version}")
    register = StoredRegister(
        pack_ballot(0, version * 1000, version % 3),
        rng.choice((0, wire.LIVE, wire.LIVE)),
        rng.randrange(1000),
        rng.choice((0, 0, 500, 600)),
        rng.randbytes(rng.randrange(60)),
        rng.randbytes(rng.choice((1, 60, 3000))),
        rng.randbytes(rng.randrange(60)),
    )
    return "register", (RANGES[range_number], NAMES[name_number]), register


def blob_write(number: int, fragment: int) -> tuple[str, Any, bytes]:
    """Return a blob write whose bytes depend only on its ID, as blobs are immutable."""
    size = (0, 1, 5000, 70_000)[(number + fragment) % 4]
    return "blob", (BLOBS[number], fragment), bytes((number,)) * size


registers = st.builds(
    register_write, st.integers(0, 1), st.integers(0, len(NAMES) - 1), st.integers(1, 30)
)
blobs = st.builds(blob_write, st.integers(0, len(BLOBS) - 1), st.integers(0, 2))
drops = st.tuples(st.just("drop"), st.lists(st.sampled_from(BLOBS), min_size=1), st.none())
fences = st.tuples(st.just("fence"), st.sampled_from(RANGES), st.integers(1, 4))
floors = st.builds(
    lambda range_id, clock, stage: ("floor", range_id, pack_ballot(stage, clock, 1)),
    st.sampled_from(RANGES),
    st.integers(0, 40_000),
    st.integers(0, 2),
)
forgets = st.builds(
    lambda range_id, name, version: ("forget", (range_id, name), pack_ballot(0, version * 1000, 9)),
    st.sampled_from(RANGES),
    st.sampled_from(NAMES),
    st.integers(1, 30),
)
ceilings = st.tuples(st.just("ceiling"), st.just(b""), st.integers(1, 10**6))
writes = st.one_of(registers, registers, blobs, drops, fences, ceilings, floors, forgets)


class DeviceHistory(RuleBasedStateMachine):
    """State machine that runs arbitrary operations on one device, disk and index."""

    def __init__(self) -> None:
        super().__init__()
        self.loop = SimLoop()
        asyncio.set_event_loop(self.loop)
        self.state = DeviceModel()
        self.forgotten: dict[Any, bytes] = {}

    @initialize(seed=st.integers(0, 2**32))
    def make(self, seed: int) -> None:
        self.disk_state = DiskState(random.Random(seed), no_faults(), CAPACITY)
        self.index = MemoryIndex()
        self.env = SimEnv(self.loop, random.Random(seed))
        self.open()

    def open(self) -> None:
        self.disk = SimDisk(self.disk_state)
        self.device = Device(self.env, self.disk, self.index, IDENTITY)

    def run(self, work: Any) -> Any:
        return self.loop.run_until_complete(work)

    def teardown(self) -> None:
        for tasks in list(self.loop.tasks_of.values()):
            for task in list(tasks):
                task.cancel()
        self.run(asyncio.sleep(0))
        self.loop.close()
        asyncio.set_event_loop(None)

    # -- Operations -------------------------------------------------------------------------------

    def begin(self, write: tuple[str, Any, Any], results: list[tuple[Any, OSError | None]]) -> None:
        """Queue one write, and append its result to `results` when it completes."""
        kind, key, value = write

        def done(error: OSError | None) -> None:
            results.append((write, error))

        device = self.device
        if kind == "register":
            device.write_register(value.accept(*key), value.body, done)
        elif kind == "blob":
            head = wire.PutBlob(key[0], key[1], bytes(16), len(value), block_sums(value))
            device.write_blob(head, value, done)
        elif kind == "drop":
            device.write_drop(key, done)
        elif kind == "floor":
            device.reclaim.write_floor(key, value, done)
        elif kind == "forget":
            device.reclaim.write_forget(key[0], [(key[1], value)], done)
        elif kind == "fence":
            device.write(4, key, value.to_bytes(4, "big"), (), done)
        else:
            device.write_ceiling(value, done)

    def start(
        self, group: list[tuple[str, Any, Any]], results: list[tuple[Any, OSError | None]]
    ) -> None:
        async def begin_all() -> None:
            for write in group:
                self.begin(write, results)

        self.run(begin_all())

    @staticmethod
    def apply(state: DeviceModel, write: tuple[str, Any, Any]) -> None:
        kind, key, value = write
        if kind == "register":
            state.accept(key, value)
        elif kind == "blob":
            state.blobs[key] = value
        elif kind == "drop":
            for blob in key:
                for blob_key in [candidate for candidate in state.blobs if candidate[0] == blob]:
                    del state.blobs[blob_key]
        elif kind == "floor":
            state.raise_floor(key, value)
        elif kind == "forget":
            state.forget(key, value)
        elif kind == "fence":
            state.stages[key] = max(state.stages[key], value)
        else:
            state.ceiling_us = max(state.ceiling_us, value)

    def allowed(self, group: list[tuple[str, Any, Any]]) -> list[tuple[str, Any, Any]]:
        """Return the writes that an acceptor would allow.

        An accept is dropped unless its ballot is above the ballot at which the register was purged.
        """
        permitted = []
        for write in group:
            kind, key, value = write
            if kind == "forget":
                self.forgotten[key] = max(value, self.forgotten.get(key, b""))
            if kind != "register" or value.ballot > self.forgotten.get(key, b""):
                permitted.append(write)
        return permitted

    def finish(self, results: list[tuple[Any, OSError | None]], count: int) -> None:
        self.run(self.device.log.wait_idle())
        assert len(results) == count
        for write, error in results:
            if error is None:
                self.apply(self.state, write)

    @rule(group=st.lists(writes, min_size=1, max_size=6))
    def write(self, group: list[tuple[str, Any, Any]]) -> None:
        """Write a group of records that share one sync."""
        group = self.allowed(group)
        results: list[tuple[Any, OSError | None]] = []
        self.start(group, results)
        self.finish(results, len(group))

    @rule()
    def commit(self) -> None:
        self.device.commit_index()

    @rule()
    def hint(self) -> None:
        """Write a hint file for every sealed segment, even if it brings no benefit."""
        for number in self.device.log.segments[:-1]:
            writer = HintWriter(self.device.log, number)
            while writer.step():
                pass
            self.disk.write_file(hint_path(number), writer.finish())

    @rule()
    def index_is_full(self) -> None:
        """Fail an index commit although space appeared to be available."""
        self.index.full = True
        self.device.commit_index()
        self.index.full = False

    @rule()
    def roll(self) -> None:
        self.device.log.roll()

    @rule(data=st.data())
    def compact(self, data: st.DataObject) -> None:
        """Compact any sealed segment, regardless of how much live data it holds."""
        sealed = [n for n in self.device.log.segments if n != self.device.log.active]
        if sealed:
            segment = data.draw(st.sampled_from(sealed))
            try:
                self.run(compact.compact_segment(self.device, segment))
            except Corrupt as error:
                # A torn group without its first sector looks the same as damage. The device has
                # then reported a loss, and `compact_once` salvages the segment.
                if error.code != "DamagedLog" or not self.device.state.doubt:
                    raise
                self.run(compact.salvage_segment(self.device, segment))
            assert segment not in self.device.log.segments

    @rule(size=st.integers(0, 1 << 17))
    def fill_up(self, size: int) -> None:
        """Write while another program fills the disk.

        Each write either succeeds or is rejected entirely.
        """
        self.disk_state.capacity_bytes = self.disk_state.used_bytes() + size
        group = [("blob", (b"%016d" % 99, 0), bytes(1 << 16)), ("fence", RANGES[0], 1)]
        results: list[tuple[Any, OSError | None]] = []
        self.start(group, results)
        self.finish(results, len(group))
        self.disk_state.capacity_bytes = CAPACITY

    # -- Crashes ----------------------------------------------------------------------------------

    def reopen(self, *, in_flight: list[tuple[str, Any, Any]], order_kept: bool) -> None:
        """Reopen the device and check that every acknowledged write is present.

        Also check that a second recovery changes nothing.
        """
        self.open()
        recovered = read_state(self.device)
        check_derived(self.device, recovered)
        assert any(
            recovered == candidate
            for candidate in possible_states(self.state, in_flight, order_kept=order_kept)
        )
        self.state = recovered
        self.disk.dead = True
        self.index = self.index.crash()
        self.open()
        assert read_state(self.device) == recovered
        assert self.device.recovered_records == 0

    @rule()
    def crash(self) -> None:
        """Simulate `kill -9`, which preserves data already passed to the kernel."""
        self.disk.dead = True
        self.index = self.index.crash()
        self.reopen(in_flight=[], order_kept=True)

    @rule()
    def power_loss(self) -> None:
        self.disk.dead = True
        self.disk_state.crash()
        self.index = MemoryIndex()
        self.reopen(in_flight=[], order_kept=True)

    @rule(group=st.lists(writes, min_size=1, max_size=4), power=st.booleans())
    def crash_while_writing(self, group: list[tuple[str, Any, Any]], *, power: bool) -> None:
        """Crash during a group of writes, tearing the log tail at any point.

        Each write must be either complete or absent.
        """
        group = self.allowed(group)
        results: list[tuple[Any, OSError | None]] = []
        self.start(group, results)
        self.run(asyncio.sleep(0))
        self.run(asyncio.sleep(0))
        self.disk.dead = True
        if power:
            self.disk_state.crash()
            self.index = MemoryIndex()
        else:
            self.index = self.index.crash()
        self.run(asyncio.sleep(1))
        acknowledged = [write for write, error in results if error is None]
        assert not acknowledged
        self.reopen(in_flight=group, order_kept=not power)

    @rule(data=st.data(), steps=st.integers(1, 12))
    def crash_while_compacting(self, data: st.DataObject, steps: int) -> None:
        """Crash at an arbitrary step of a compaction."""
        sealed = [n for n in self.device.log.segments if n != self.device.log.active]
        if not sealed:
            return
        task = self.loop.create_task(
            compact.compact_segment(self.device, data.draw(st.sampled_from(sealed)))
        )
        for _ in range(steps):
            self.run(asyncio.sleep(0))
        self.disk.dead = True
        self.index = self.index.crash()
        task.cancel()
        self.run(asyncio.gather(task, return_exceptions=True))
        self.reopen(in_flight=[], order_kept=True)

    # -- Invariants -------------------------------------------------------------------------------

    @invariant()
    def everything_acknowledged_is_there(self) -> None:
        if not hasattr(self, "device"):
            return
        actual = read_state(self.device)
        assert actual == self.state
        check_derived(self.device, actual)


def possible_states(
    state: DeviceModel, in_flight: list[tuple[str, Any, Any]], *, order_kept: bool
) -> list[DeviceModel]:
    """Return the states that a crash may leave, given the writes in flight.

    Each write of the last group is either present or absent. A process crash truncates the group at
    one point. A power loss may also lose sectors in the middle.
    """
    result = [state.copy()]
    for write in in_flight:
        applied = []
        for base_state in result[-1:] if order_kept else result:
            copied = base_state.copy()
            DeviceHistory.apply(copied, write)
            applied.append(copied)
        result += applied
    return result


DeviceHistory.TestCase.settings = settings(max_examples=80, stateful_step_count=25)
TestDevice = DeviceHistory.TestCase
