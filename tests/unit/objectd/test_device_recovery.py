"""Tests for reopening failed devices, and for bad sectors versus failed disks."""

from __future__ import annotations

import asyncio
import errno
import logging
import random
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from core.errors import Corrupt
from core.installation import IDENTITY as MARKER
from core.real import write_durably
from objectd import wire
from objectd.damage import READS_FAILED_MAX
from objectd.device import Device
from objectd.index.interface import BAD_ROW
from objectd.index.memory import MemoryIndex
from objectd.main import commit_periodically, probe
from objectd.maintenance import compact
from objectd.maintenance.device_recovery import DeviceMaintenance
from sim.disk import DiskState, SimDisk
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import IDENTITY, Node, ballot, body_parts


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.getLogger("ringstack.objectd").setLevel(logging.CRITICAL)
    yield
    logging.getLogger("ringstack.objectd").setLevel(logging.NOTSET)


def test_failed_device_serves_reads_and_reopens_once_writable() -> None:
    """Acknowledged data survives, and an unusable device is only probed."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        usable = False
        probes = 0

        async def may_open(device: Device) -> bool:
            nonlocal probes
            assert device is node.device
            probes += 1
            return usable

        opened = [node.device]
        released: list[bool] = []
        node.device.release = lambda: released.append(True)
        DeviceMaintenance(node.server, opened, may_open).add_device(node.device)
        assert (await node.accept(b"n", ballot(5), body_parts(1))).status == wire.OK
        node.disk_state.write_errno = errno.EIO
        assert (await node.accept(b"m", ballot(5), body_parts(2))).status == wire.FAILED
        await asyncio.sleep(30)
        assert (await node.read(b"n")).status == wire.OK
        assert 2 < probes < 8
        node.disk_state.write_errno = 0
        assert (await node.accept(b"m", ballot(6), body_parts(2))).status == wire.FAILED
        usable = True
        await asyncio.sleep(70)
        assert opened == []
        assert released == [True]
        # Reads fail until the device is reopened.
        assert (await node.read(b"n")).status == wire.FAILED
        await node.restart()
        assert (await node.read(b"n")).status == wire.OK
        assert (await node.accept(b"m", ballot(6), body_parts(2))).status == wire.OK

    run(main)


@pytest.mark.parametrize("has_failed", [True, False])
def test_device_removed_from_the_ring_is_closed(*, has_failed: bool) -> None:
    """It is closed without waiting for its disk to become writable."""

    async def main(world: World) -> None:
        node = await Node(world).start()

        async def never(device: Device) -> bool:
            del device
            return False

        opened = [node.device]
        released: list[bool] = []
        node.device.release = lambda: released.append(True)
        maintenance = DeviceMaintenance(node.server, opened, never)
        maintenance.add_device(node.device)
        if has_failed:
            node.disk_state.write_errno = errno.EIO
            assert (await node.accept(b"m", ballot(5), body_parts(2))).status == wire.FAILED
            await asyncio.sleep(10)
        for _ in range(2):
            maintenance.remove_device(node.device)
            await asyncio.sleep(1)
        assert (opened, released, node.server.devices) == ([], [True], {})

    run(main)


def test_no_health_check_runs_on_a_device_that_shutdown_has_closed(monkeypatch) -> None:
    """A closed file is not at its path, so a check would report a removed directory."""

    async def main(world: World) -> None:
        node = await Node(world).start()

        async def never(device: Device) -> bool:
            del device
            return False

        checks: list[bool] = []
        monkeypatch.setattr(node.device.log, "check_directory", lambda: checks.append(True))
        maintenance = DeviceMaintenance(node.server, [node.device], never)
        maintenance.add_device(node.device)
        await asyncio.sleep(10)
        assert checks
        await maintenance.stop()
        checks.clear()
        await node.server.close(clean=True)
        await asyncio.sleep(60)
        assert checks == []

    run(main)


def test_missing_disk_is_not_reported_as_low_on_space() -> None:
    """Otherwise the cluster would rush to free space for as long as the disk is gone."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        size, node.disk_state.capacity_bytes = node.disk_state.capacity_bytes, 0
        assert node.device.status().low
        node.disk_state.capacity_bytes, node.disk_state.write_errno = size, errno.EIO
        assert (await node.accept(b"m", ballot(5), body_parts(2))).status == wire.FAILED
        node.disk_state.capacity_bytes = 0
        assert not node.device.status().low

    run(main)


def test_device_is_not_reopened_while_a_write_is_in_flight() -> None:
    """A late write would overwrite data written after the reopening."""

    async def main(world: World) -> None:
        node = await Node(world).start()

        async def usable(device: Device) -> bool:
            del device
            return True

        opened = [node.device]
        DeviceMaintenance(node.server, opened, usable).add_device(node.device)
        node.disk_state.faults = world.faults._replace(disk_s=60.0)
        late = asyncio.create_task(node.put_blob(b"b" * 16, b"late"))
        await asyncio.sleep(1)
        node.device.on_index_corrupt(Corrupt(BAD_ROW, "it rots"))
        await asyncio.sleep(20)
        assert opened
        await late
        await asyncio.sleep(2)
        assert not opened

    run(main)


def test_writes_acknowledged_after_a_failed_write_survive_power_loss() -> None:
    """The kernel marks pages of a failed write as clean, so recovery must not trust them."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        assert (await node.accept(b"before", ballot(5), body_parts(1))).status == wire.OK
        node.device.commit_index()
        node.disk_state.write_errno = errno.EIO
        assert (await node.accept(b"failed", ballot(5), body_parts(2))).status == wire.FAILED
        node.disk_state.write_errno = 0
        node.device.close(clean=False)
        await node.restart()
        assert node.device.recovered_records == 1, "the index was trusted"
        for number in range(50):
            name = b"later %02d" % number
            assert (await node.accept(name, ballot(9), body_parts(3))).status == wire.OK
        await node.restart(power_loss=True)
        assert len(await node.names()) == 51

    run(main)


def test_one_bad_sector_is_damage_and_many_are_a_failure() -> None:
    """An unreadable sector is repaired, but an unreadable disk accepts no more writes."""

    async def main(world: World) -> None:
        node = await Node(world).start()
        damage = node.device.damage
        assert all(
            damage.record_read_error(OSError(errno.EIO, "sector")) for _ in range(READS_FAILED_MAX)
        )
        assert not damage.record_read_error(OSError(errno.ENOMEM, "no memory"))
        assert node.device.status().writable
        assert not damage.record_read_error(OSError(errno.EIO, "sector"))
        assert not node.device.status().writable

    run(main)


def test_unreadable_index_affects_only_its_own_device() -> None:
    """That index is rebuilt, and the other devices' indexes are still committed."""

    class Rotten(MemoryIndex):
        def scan(self, *args: Any, **others: Any) -> Iterator[tuple[bytes, bytes]]:
            if self is bad.index:
                raise Corrupt(BAD_ROW, "pages are not what they should be")
            return super().scan(*args, **others)

    async def main(world: World) -> None:
        nonlocal bad
        devices = []
        for number in range(2):
            disk = SimDisk(DiskState(random.Random(number), world.faults))
            devices.append(Device(world.env(), disk, Rotten(), IDENTITY))
        bad, good = devices
        task = asyncio.create_task(commit_periodically(devices))
        for clock in range(1, 4):
            for device in devices:
                device.write_ceiling(clock, lambda _: None)
            await asyncio.sleep(3)
        assert not task.done()
        assert good.uncommitted == 0
        assert bad.broken
        assert bad.index.crash().get(b"Mposition") is None

    bad: Any = SimpleNamespace(index=None)
    run(main)


def test_index_error_does_not_block_other_commits() -> None:
    """This must hold for unexpected exceptions too."""

    class Odd(MemoryIndex):
        odd = False

        def commit(self) -> None:
            if self.odd:
                raise LookupError("nobody expects this")
            super().commit()

    async def main(world: World) -> None:
        devices = []
        for number in range(2):
            disk = SimDisk(DiskState(random.Random(number), world.faults))
            devices.append(Device(world.env(), disk, Odd(), IDENTITY))
            devices[-1].write_ceiling(1, lambda _: None)
        devices[0].index.odd = True  # type: ignore[attr-defined]
        task = asyncio.create_task(commit_periodically(devices))
        await asyncio.sleep(3)
        assert not task.done()
        assert [device.uncommitted for device in devices] == [1, 0]

    run(main)


def test_device_error_does_not_block_maintenance_of_others() -> None:
    """This must hold for unexpected exceptions too."""

    class Odd(SimDisk):
        def reserve_space(self) -> int:
            raise LookupError("nobody expects this")

    async def main(world: World) -> None:
        devices = []
        for number, kind in enumerate((Odd, SimDisk)):
            disk = kind(DiskState(random.Random(number), world.faults))
            devices.append(Device(world.env(), disk, MemoryIndex(), IDENTITY))
        good = devices[1]
        good.write_drop([b"%016d" % number for number in range(10)], lambda _: None)
        task = asyncio.create_task(compact.run_forever(devices))
        await asyncio.sleep(1)
        good.log.roll()
        good.write_ceiling(1, lambda _: None)
        await asyncio.sleep(2 * compact.CHECK_S)
        assert not task.done()
        assert good.hint_checked == {1}  # The segment was considered for a hint.

    run(main)


def test_probe_writes_only_to_the_expected_device(tmp_path) -> None:
    """An empty mount point or another device's disk is not usable."""
    with pytest.raises(OSError, match=r"device\.json"):
        probe(tmp_path, IDENTITY)
    write_durably(tmp_path / MARKER, msgspec.json.encode(IDENTITY))
    probe(tmp_path, IDENTITY)
    other = msgspec.structs.replace(IDENTITY, device=9)
    with pytest.raises(Corrupt):
        probe(tmp_path, other)


def test_device_with_missing_directory_accepts_no_more_writes() -> None:
    """The files are still open, but acknowledged data could not be found later."""

    async def main(world: World) -> None:
        node = await Node(world).start()

        async def never(device: Device) -> bool:
            return False

        DeviceMaintenance(node.server, [node.device], never).add_device(node.device)
        assert (await node.accept(b"n", ballot(5), body_parts(1))).status == wire.OK
        for path in list(node.disk_state.files):
            if path.endswith(".seg"):
                node.disk_state.files[f"elsewhere/{path}"] = node.disk_state.files.pop(path)
        await asyncio.sleep(3)
        assert not node.device.status().writable
        assert (await node.accept(b"m", ballot(5), body_parts(2))).status == wire.FAILED

    run(main)


@pytest.mark.parametrize("operation", ["read", "prepare"])
def test_register_on_a_bad_sector_is_queued_for_repair(operation: str) -> None:
    async def main(world: World) -> None:
        node = await Node(world).start()
        parts = body_parts(1, inline_bytes=5000)
        assert (await node.accept(b"name", ballot(1), parts)).status == wire.OK
        for path, data in node.disk_state.files.items():
            if (offset := data.find(parts[2])) >= 0:
                node.disk_state.unreadable[path] = range(offset, offset + 1)
        call = node.read(b"name") if operation == "read" else node.prepare(b"name", ballot(2))
        assert (await call).status == wire.CORRUPT
        assert [lost.name for lost in node.device.damage.registers.values()] == [b"name"]
        assert (await node.accept(b"name", ballot(3), body_parts(2))).status == wire.OK
        assert (await node.read(b"name")).status == wire.OK
        assert not node.device.damage.registers

    run(main)
