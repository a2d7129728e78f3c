"""Tests for opening devices: each unexpected device is rejected alone and retried."""

from __future__ import annotations

import asyncio
import errno
import shutil
from pathlib import Path

import msgspec
import pytest

from core.errors import Conflict, Corrupt
from core.installation import Installation
from core.real import RealDisk, RealEnv
from objectd.device import Device
from objectd.identity import DeviceIdentity, read_identity
from objectd.log import record as records
from objectd.main import DeviceOpener, check_device_path, check_identity, lock_device, open_device
from objectd.maintenance.compact import run_maintenance
from objectd.state import DeviceState, read_state, save_state
from ring.build import build, build_all
from ring.draft import Draft
from ring.store import RingStore, local_devices
from ringstack.machine.init_data_dir import install
from tests.model import rings
from tests.support.small_disk import fill, small_disk
from tests.support.virtual_time import World, run

IDENTITY = DeviceIdentity(3, "d3", "ours", 10, 7)


@pytest.fixture
def place(tmp_path: Path) -> tuple[Path, Path]:
    """Return the directory of device 3, already in use, and its usage marker."""
    path, usage_marker = tmp_path / "disk", tmp_path / "known" / "device-3"
    path.mkdir()
    check_identity(path, IDENTITY, usage_marker)
    return path, usage_marker


def test_device_identity_is_written_once_and_then_recognised(place: tuple[Path, Path]) -> None:
    """This holds even if the usage marker was lost or the device was renamed."""
    path, usage_marker = place
    check_identity(path, IDENTITY, usage_marker)
    usage_marker.unlink()
    check_identity(path, DeviceIdentity(3, "renamed", "ours", 10, 7), usage_marker)
    assert usage_marker.exists()


@pytest.mark.parametrize(
    ("identity", "code"),
    [
        (DeviceIdentity(4, "d4", "ours", 10, 7), "WrongDevice"),
        (DeviceIdentity(3, "d3", "theirs", 10, 7), "WrongDevice"),
        (DeviceIdentity(3, "d3", "ours", 11, 7), "WrongRing"),
    ],
)
def test_device_with_wrong_identity_is_rejected(
    place: tuple[Path, Path], identity, code: str
) -> None:
    """The cases are swapped disks, another cloud's disk and a different ring."""
    path, usage_marker = place
    with pytest.raises(Corrupt) as caught:
        check_identity(path, identity, usage_marker)
    assert caught.value.code == code


def test_single_bit_flips_in_state_and_identity_files_are_repaired(
    place: tuple[Path, Path],
) -> None:
    """Damage beyond a single bit raises Corrupt."""
    path, usage_marker = place
    disk = RealDisk(path)
    state = DeviceState(b"k" * 16, epoch=12, doubt=1_766_290_000_000_000, opened=7)
    save_state(disk, state)
    # This is the format of an older release.
    (path / "device.json").write_bytes(msgspec.json.encode(IDENTITY))
    check_identity(path, IDENTITY, usage_marker)
    for name, read, expected in (
        ("state.json", lambda: read_state(disk), state),
        ("device.json", lambda: read_identity(path), IDENTITY),
    ):
        data = (path / name).read_bytes()
        for at in range(len(data)):
            flipped = bytes((data[at] ^ 1 << at % 8,))
            (path / name).write_bytes(data[:at] + flipped + data[at + 1 :])
            assert read() == expected
        (path / name).write_bytes(b"??" + data[2:])
        with pytest.raises(Corrupt):
            read()
        (path / name).write_bytes(b"")
        with pytest.raises(Corrupt):
            read()


def test_device_of_a_newer_release_is_left_unmodified(tmp_path: Path) -> None:
    """The device is rejected before any write, which would force an index rebuild."""
    path, usage_marker = tmp_path / "d3", tmp_path / "known"

    def content() -> dict[Path, bytes]:
        return {
            file_path: file_path.read_bytes()
            for file_path in path.rglob("*")
            if file_path.is_file()
        }

    async def scenario() -> None:
        device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
        device.close(clean=True)
        (path / "index" / "clean").write_bytes(b"clean 1000")
        newer = msgspec.structs.replace(device.state, record_version=records.VERSION + 1)
        save_state(device.disk, newer)
        before = content()
        with pytest.raises(Corrupt, match="newer release"):
            await open_device(RealEnv(), path, IDENTITY, usage_marker)
        assert content() == before

    asyncio.run(scenario())


def test_used_device_cannot_return_empty(place: tuple[Path, Path]) -> None:
    """An empty mount point or a wiped disk would vote as if it had never promised."""
    path, usage_marker = place
    shutil.rmtree(path)
    path.mkdir()
    with pytest.raises(Corrupt, match="has held data"):
        check_identity(path, IDENTITY, usage_marker)
    assert list(path.iterdir()) == []
    (path / "log").mkdir()
    with pytest.raises(Corrupt, match=r"no device\.json"):
        check_identity(path, IDENTITY, usage_marker)


def test_bad_device_does_not_block_the_others(tmp_path: Path) -> None:
    """The error is logged, and the device is opened once it is fixed."""
    installation = Installation(tmp_path / "data")
    install(
        installation,
        devices=("3",),
        listen="127.0.0.1",
        object_port=1,
        api_port=2,
        proxy_count=1,
    )
    epoch = RingStore(installation.ring).current()
    assert epoch is not None
    wrong = installation.devices / "d1"
    wrong.mkdir(parents=True)
    (wrong / "log").mkdir()

    async def scenario() -> None:
        opened_ids: list[int] = []
        opener = DeviceOpener(
            RealEnv(),
            installation,
            lambda device: opened_ids.append(device.identity.device),
            lambda device: None,
        )
        missing = await opener.open_all(local_devices(installation), epoch.settings)
        assert [device.id for device in missing] == [1]
        assert sorted(opened_ids) == [0, 2]
        (wrong / "log").rmdir()
        assert await opener.open_all(missing, epoch.settings) == []
        assert opened_ids[-1] == 1
        for device in opener.opened:
            device.index.close(clean=True)

    asyncio.run(scenario())


def test_new_device_rejects_an_unsuitable_directory(tmp_path: Path) -> None:
    """A ring change may come from an operator without admin rights on this machine."""
    cloud, system_dir, disk = Installation(tmp_path / "data"), tmp_path / "etc", tmp_path / "disk"
    data, locks, link = cloud.data, tmp_path / "locks", cloud.devices / "d8"
    for directory in (
        system_dir / "cron.d",
        disk / "lost+found",
        cloud.keys,
        cloud.devices / "d0",
        locks,
    ):
        directory.mkdir(parents=True)
    (disk / "lock").touch()
    (locks / "locked-away").touch()
    link.symlink_to(disk)
    outside = system_dir, tmp_path / "none", data / ".." / "etc", link / ".." / "etc", locks
    for unsuitable in (*outside, data, cloud.keys, cloud.ring, cloud.devices / "d0" / "log"):
        with pytest.raises(Corrupt, match="no empty directory"):
            check_device_path(cloud, unsuitable)
    for suitable in (disk, link, cloud.devices / "d7"):
        check_device_path(cloud, suitable)


def test_replaced_device_does_not_write_to_its_successors_directory(
    place: tuple[Path, Path],
) -> None:
    """A lost device is being replaced, and is still open when the next ring arrives."""
    path, usage_marker = place

    async def scenario() -> None:
        device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
        path.rename(path.with_name("away"))
        path.mkdir()
        epoch = build(rings.draft(rings.devices(1, 4, 1), part_power=2), None).epoch
        for write in (lambda: device.adopt_ring(epoch), device.begin_doubt):
            with pytest.raises(OSError, match="replaced"):
                write()
        device.log.check_directory()
        await run_maintenance(device)
        assert list(path.iterdir()) == []

    asyncio.run(scenario())


def test_device_that_left_the_ring_is_released(tmp_path: Path) -> None:
    """The process keeps running. The disk may be removed and its number reused."""
    installation = Installation(tmp_path / "data")
    install(
        installation,
        devices=("4",),
        listen="127.0.0.1",
        object_port=1,
        api_port=2,
        proxy_count=1,
        objectd_count=1,
    )
    epoch = RingStore(installation.ring).current()
    assert epoch is not None
    draft = Draft(epoch.settings, epoch.policies, epoch.devices).without_device(1)
    changes = build_all(draft, epoch)

    async def scenario() -> None:
        released_ids: list[int] = []
        opener = DeviceOpener(
            RealEnv(),
            installation,
            lambda device: device.adopt_ring(epoch),
            lambda device: released_ids.append(device.identity.device),
        )
        await opener.apply_ring(epoch, "objectd-0")
        for change in changes[:-1]:  # The device is still being drained.
            await opener.apply_ring(change.epoch, "objectd-0")
        assert not released_ids
        await opener.apply_ring(changes[-1].epoch, "objectd-0")
        assert released_ids == [1]
        for device in opener.opened:
            device.close(clean=True)

    asyncio.run(scenario())


def test_ring_read_is_retried_after_a_transient_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, failed devices would stay closed until their process restarts."""
    installation = Installation(tmp_path / "data")
    install(
        installation,
        devices=("3",),
        listen="127.0.0.1",
        object_port=1,
        api_port=2,
        proxy_count=1,
    )
    looks, numbers = 0, RingStore.numbers

    def some_fail(store: RingStore) -> list[int]:
        nonlocal looks
        looks += 1
        if looks < 3:
            raise OSError(errno.EMFILE, "too many open files")
        return numbers(store)

    monkeypatch.setattr(RingStore, "numbers", some_fail)

    async def main(world: World) -> None:
        opener = DeviceOpener(world.env(), installation, lambda _: None, lambda _: None)
        task = asyncio.create_task(opener.watch_ring("another"))
        await asyncio.sleep(30)
        assert not task.done()
        assert looks > 3

    run(main)


def test_repeatedly_rejected_device_leaks_no_file_descriptors(
    tmp_path: Path,
) -> None:
    """Descriptors are limited per process, and a log needs one per 256 MiB."""
    path, usage_marker = tmp_path / "d3", tmp_path / "known"

    async def scenario() -> None:
        env = RealEnv()
        device = await open_device(env, path, IDENTITY, usage_marker)
        for clock in range(5):
            device.write_ceiling(clock, lambda _: None)
            await device.log.wait_idle()
            device.log.roll()
        device.close(clean=True)
        newer = bytearray(records.encode_prefix(records.CEILING, b"", b"", 0, 0))
        newer[5] += 1
        newer[32:] = records.checksum_of(bytes(newer), b"")
        with (path / "log" / "00000005.seg").open("ab") as file:
            file.write(newer)
        before = len(list(Path("/proc/self/fd").iterdir()))
        for _ in range(4):
            with pytest.raises(Corrupt):
                await open_device(env, path, IDENTITY, usage_marker)
        assert len(list(Path("/proc/self/fd").iterdir())) <= before + 1

    asyncio.run(scenario())


def test_event_loop_keeps_running_while_a_device_replays_its_log(tmp_path: Path) -> None:
    """Rebuilding one device's index may take minutes, and must not block the others."""
    path, usage_marker = tmp_path / "d3", tmp_path / "known"
    turns = 0

    async def serve() -> None:
        nonlocal turns
        while True:
            await asyncio.sleep(0)
            turns += 1

    async def scenario() -> None:
        device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
        for clock in range(5000):
            device.write_ceiling(clock, lambda _: None)
        await device.log.wait_idle()
        device.close(clean=True)
        shutil.rmtree(path / "index")
        serving = asyncio.create_task(serve())
        device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
        serving.cancel()
        assert device.recovered_records >= 5000
        assert turns > 50
        device.close(clean=True)

    asyncio.run(scenario())


def test_two_processes_cannot_lock_the_same_device(tmp_path: Path) -> None:

    async def scenario() -> None:
        await lock_device(tmp_path, 0.0)
        with pytest.raises(Conflict, match="in use"):
            await lock_device(tmp_path, 0.0)

    asyncio.run(scenario())


def test_older_copy_of_a_device_is_in_doubt_until_it_relearns(tmp_path: Path) -> None:
    """After relearning, the device opens normally again."""
    path, copy, usage_marker = tmp_path / "d3", tmp_path / "copy", tmp_path / "known" / "device-3"

    async def doubt(*, learn: bool = False) -> bool:
        device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
        in_doubt = bool(device.state.doubt)
        if learn:
            await device.end_doubt()
        device.close(clean=True)
        return in_doubt

    async def scenario() -> None:
        assert not await doubt()
        shutil.copytree(path, copy)
        assert not await doubt()
        assert not await doubt()
        shutil.rmtree(path)
        copy.rename(path)
        assert await doubt(learn=True)
        assert not await doubt()
        state = (path / "state.json").read_bytes()
        assert not await doubt()
        (path / "state.json").write_bytes(state)
        assert await doubt(learn=True)

    asyncio.run(scenario())


def test_snapshot_of_a_running_device_is_detected_as_older_copy(tmp_path: Path) -> None:
    """Its open count is current, so only the log position reveals the rollback."""
    path, copy, usage_marker = tmp_path / "d3", tmp_path / "copy", tmp_path / "known" / "device-3"

    async def opened() -> Device:
        return await open_device(RealEnv(), path, IDENTITY, usage_marker)

    async def promise(device: Device, ceiling_us: int) -> None:
        done = asyncio.get_running_loop().create_future()
        device.write_ceiling(ceiling_us, done.set_result)
        assert await done is None
        device.acceptor.on_ceiling_synced(ceiling_us)

    async def scenario() -> None:
        device = await opened()
        await promise(device, 5)
        shutil.copytree(path, copy)
        far_us = device.env.wall_us() + 10**12
        await promise(device, far_us)
        device.close(clean=True)
        shutil.rmtree(path)
        copy.rename(path)
        device = await opened()
        assert device.state.doubt > far_us, "it has promised more than the copy knows"
        device.close(clean=True)

    asyncio.run(scenario())


async def raise_ceiling(device: Device) -> None:
    done = asyncio.get_running_loop().create_future()
    device.write_ceiling(device.stored_ceiling_us + 1, done.set_result)
    assert await done is None


def test_earlier_disk_with_the_same_number_is_in_doubt(tmp_path: Path) -> None:
    """The old disk left the ring, and a new device reused its number.

    The old disk is then mounted in the new one's place.
    """
    path, old, usage_marker = tmp_path / "d3", tmp_path / "old", tmp_path / "known" / "device-3"

    async def doubt(times: int = 1) -> bool:
        for _ in range(times):
            device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
            await raise_ceiling(device)
            device.close(clean=True)
        return bool(device.state.doubt)

    async def scenario() -> None:
        assert not await doubt(times=3)
        path.rename(old)
        usage_marker.unlink()
        assert not await doubt()
        shutil.rmtree(path)
        old.rename(path)
        assert await doubt()

    asyncio.run(scenario())


def test_killed_device_is_not_mistaken_for_an_older_copy(tmp_path: Path) -> None:
    """The last write may be a mark or a record, at any point around a segment change."""
    path, usage_marker = tmp_path / "d3", tmp_path / "known" / "device-3"

    async def scenario() -> None:
        for number in range(12):
            device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
            assert not device.state.doubt
            for _ in range(number % 3):
                await raise_ceiling(device)
            if number % 2:
                device.log.close_group()
                await device.log.wait_idle()
            if number % 4 > 1:
                device.log.roll()
                await raise_ceiling(device)
            device.index.close(clean=False)
            device.log.close()
            assert device.release is not None
            device.release()

    asyncio.run(scenario())


def test_full_disk_does_not_put_its_device_in_doubt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the device cannot record that it was opened, the marker does not count it either."""

    def full(path: Path, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "no space left on device")

    async def opened() -> bool:
        device = await open_device(RealEnv(), tmp_path / "d3", IDENTITY, tmp_path / "known")
        doubt = bool(device.state.doubt)
        device.close(clean=True)
        return doubt

    async def scenario() -> None:
        assert not await opened()
        with monkeypatch.context() as patch:
            patch.setattr("core.real.write_durably", full)
            assert not await opened()
            assert not await opened()
        assert not await opened()

    asyncio.run(scenario())


def test_older_copy_is_detected_when_the_system_disk_is_full(tmp_path: Path) -> None:
    """The markers are then overwritten in place."""
    path, copy = tmp_path / "d3", tmp_path / "copy"

    async def doubt(usage_marker: Path) -> bool:
        device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
        await raise_ceiling(device)
        device.close(clean=True)
        return bool(device.state.doubt)

    async def scenario(system: Path) -> None:
        assert not await doubt(system / "device-3")
        shutil.copytree(path, copy)
        fill(system)
        assert not await doubt(system / "device-3")
        shutil.rmtree(path)
        copy.rename(path)
        assert await doubt(system / "device-3")

    with small_disk(tmp_path / "system", 2) as system:
        asyncio.run(scenario(system))


def test_promise_lost_to_damage_is_honoured_with_a_lagging_clock(
    tmp_path: Path,
) -> None:
    """The rollback marker still has the promise ceiling."""
    path, usage_marker = tmp_path / "d3", tmp_path / "known" / "device-3"

    async def scenario() -> None:
        device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
        far_us = device.env.wall_us() + 10**12
        device.write_ceiling(far_us, lambda _: None)
        await device.log.wait_idle()
        device.acceptor.on_ceiling_synced(far_us)
        device.log.close_group()
        await device.log.wait_idle()
        device.close(clean=True)
        shutil.rmtree(path / "index")
        with (path / "log" / "00000001.seg").open("r+b") as file:
            file.seek(records.mark_bytes(1))
            file.write(b"?" * records.HEADER_BYTES)
        device = await open_device(RealEnv(), path, IDENTITY, usage_marker)
        assert device.acceptor.floor_us >= far_us
        device.close(clean=True)

    asyncio.run(scenario())
