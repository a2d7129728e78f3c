"""Devices that are not what the ring expects: each is refused by itself, and tried again."""

from __future__ import annotations

import asyncio
import errno
import shutil
from pathlib import Path

import msgspec
import pytest

from cli.cloud.init_data_dir import install
from core.errors import Conflict, Corrupt
from core.installation import Installation
from core.real import RealDisk, RealEnv
from objectd.device import Device, DeviceIdentity
from objectd.identity import read_identity
from objectd.log import record as records
from objectd.main import Opening, check_identity, check_place, lock_device, open_device
from objectd.maintenance.compact import upkeep
from objectd.state import DeviceState, read_state, save_state
from ring.build import build, build_all
from ring.draft import Draft
from ring.store import RingStore, local_devices
from tests.model import rings
from tests.support.small_disk import fill, small_disk
from tests.support.virtual_time import World, run

IDENTITY = DeviceIdentity(3, "d3", "ours", 10, 7)


@pytest.fixture
def place(tmp_path: Path) -> tuple[Path, Path]:
    """A device's directory, in use by device 3, and the machine's note of it."""
    path, known = tmp_path / "disk", tmp_path / "known" / "device-3"
    path.mkdir()
    check_identity(path, IDENTITY, known)
    return path, known


def test_a_device_is_marked_once_and_then_recognised(place: tuple[Path, Path]) -> None:
    """Also when the machine's note was lost, or the device has another name now."""
    path, known = place
    check_identity(path, IDENTITY, known)
    known.unlink()
    check_identity(path, DeviceIdentity(3, "renamed", "ours", 10, 7), known)
    assert known.exists()


@pytest.mark.parametrize(
    ("identity", "code"),
    [
        (DeviceIdentity(4, "d4", "ours", 10, 7), "WrongDevice"),
        (DeviceIdentity(3, "d3", "theirs", 10, 7), "WrongDevice"),
        (DeviceIdentity(3, "d3", "ours", 11, 7), "WrongRing"),
    ],
)
def test_another_device_is_refused(place: tuple[Path, Path], identity, code: str) -> None:
    """Two disks that changed places, or one of another cloud."""
    path, known = place
    with pytest.raises(Corrupt) as caught:
        check_identity(path, identity, known)
    assert caught.value.code == code


def test_a_flipped_bit_of_what_a_device_knows_of_itself_is_turned_back(
    place: tuple[Path, Path],
) -> None:
    """In each of its two small files; more than one is an error, and no other device suffers from it."""
    path, known = place
    disk = RealDisk(path)
    state = DeviceState(b"k" * 16, epoch=12, doubt=1_766_290_000_000_000, opened=7)
    save_state(disk, state)
    (path / "device.json").write_bytes(msgspec.json.encode(IDENTITY))  # of an older release
    check_identity(path, IDENTITY, known)
    for name, read, wanted in (
        ("state.json", lambda: read_state(disk), state),
        ("device.json", lambda: read_identity(path), IDENTITY),
    ):
        data = (path / name).read_bytes()
        for at in range(len(data)):
            flipped = bytes((data[at] ^ 1 << at % 8,))
            (path / name).write_bytes(data[:at] + flipped + data[at + 1 :])
            assert read() == wanted
        (path / name).write_bytes(b"??" + data[2:])
        with pytest.raises(Corrupt):
            read()
        (path / name).write_bytes(b"")
        with pytest.raises(Corrupt):
            read()


def test_a_device_of_a_newer_release_is_left_as_it_is(tmp_path: Path) -> None:
    """It is refused before anything on it is written or removed: its index would have to be made again."""
    path, known = tmp_path / "d3", tmp_path / "known"

    def content() -> dict[Path, bytes]:
        return {one: one.read_bytes() for one in path.rglob("*") if one.is_file()}

    async def work() -> None:
        device = await open_device(RealEnv(), path, IDENTITY, known)
        device.close(clean=True)
        (path / "index" / "clean").write_bytes(b"clean 1000")
        newer = msgspec.structs.replace(device.state, record_version=records.VERSION + 1)
        save_state(device.disk, newer)
        before = content()
        with pytest.raises(Corrupt, match="newer release"):
            await open_device(RealEnv(), path, IDENTITY, known)
        assert content() == before

    asyncio.run(work())


def test_a_device_that_was_in_use_does_not_come_back_empty(place: tuple[Path, Path]) -> None:
    """An empty mount point or a wiped disk would vote as if it had never promised anything."""
    path, known = place
    shutil.rmtree(path)
    path.mkdir()
    with pytest.raises(Corrupt, match="has held data"):
        check_identity(path, IDENTITY, known)
    assert list(path.iterdir()) == []
    (path / "log").mkdir()
    with pytest.raises(Corrupt, match=r"no device\.json"):
        check_identity(path, IDENTITY, known)


def test_one_bad_device_does_not_keep_the_others_away(tmp_path: Path) -> None:
    """It is said in the log, and opened once it is right."""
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
        seen: list[int] = []
        opening = Opening(
            RealEnv(),
            installation,
            lambda device: seen.append(device.identity.device),
            lambda device: None,
        )
        missing = await opening.first(local_devices(installation), epoch.settings)
        assert [device.id for device in missing] == [1]
        assert sorted(seen) == [0, 2]
        (wrong / "log").rmdir()
        assert await opening.first(missing, epoch.settings) == []
        assert seen[-1] == 1
        for device in opening.opened:
            device.index.close(clean=True)

    asyncio.run(scenario())


def test_a_new_device_takes_no_directory_that_is_not_its_own(tmp_path: Path) -> None:
    """Whoever changes the ring may be on another machine, and no administrator of this one."""
    cloud, there, disk = Installation(tmp_path / "data"), tmp_path / "etc", tmp_path / "disk"
    data, locks, link = cloud.data, tmp_path / "locks", cloud.devices / "d8"
    for one in (there / "cron.d", disk / "lost+found", cloud.keys, cloud.devices / "d0", locks):
        one.mkdir(parents=True)
    (disk / "lock").touch()
    (locks / "locked-away").touch()
    link.symlink_to(disk)
    outside = there, tmp_path / "none", data / ".." / "etc", link / ".." / "etc", locks
    for refused in (*outside, data, cloud.keys, cloud.ring, cloud.devices / "d0" / "log"):
        with pytest.raises(Corrupt, match="no empty directory"):
            check_place(cloud, refused)
    for fine in (disk, link, cloud.devices / "d7"):
        check_place(cloud, fine)


def test_a_device_whose_place_another_has_taken_leaves_that_one_alone(
    place: tuple[Path, Path],
) -> None:
    """It was lost and is being replaced, and its process still has it open when the next ring comes."""
    path, known = place

    async def work() -> None:
        device = await open_device(RealEnv(), path, IDENTITY, known)
        path.rename(path.with_name("away"))
        path.mkdir()
        epoch = build(rings.draft(rings.devices(1, 4, 1), part_power=2), None).epoch
        for write in (lambda: device.follow(epoch), device.begin_doubt):
            with pytest.raises(OSError, match="replaced"):
                write()
        device.log.check_place()
        await upkeep(device)
        assert list(path.iterdir()) == []

    asyncio.run(work())


def test_a_device_that_has_left_the_ring_is_let_go_of(tmp_path: Path) -> None:
    """Its process has others and lives on; the disk may be taken away, and its number given to another one."""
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
        left: list[int] = []
        opening = Opening(
            RealEnv(),
            installation,
            lambda device: device.follow(epoch),
            lambda device: left.append(device.identity.device),
        )
        await opening.take_up(epoch, "objectd-0")
        for change in changes[:-1]:  # it still gives its data away
            await opening.take_up(change.epoch, "objectd-0")
        assert not left
        await opening.take_up(changes[-1].epoch, "objectd-0")
        assert left == [1]
        for device in opening.opened:
            device.close(clean=True)

    asyncio.run(scenario())


def test_a_ring_that_cannot_be_read_for_a_moment_is_looked_at_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else devices that failed would stay away until their process is started anew."""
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
        opening = Opening(world.env(), installation, lambda _: None, lambda _: None)
        task = asyncio.create_task(opening.follow("another"))
        await asyncio.sleep(30)
        assert not task.done()
        assert looks > 3

    run(main)


def test_a_device_that_is_refused_again_and_again_takes_no_files_from_the_others(
    tmp_path: Path,
) -> None:
    """A process may have so many open; a log has one for each 256 MiB."""
    path, known = tmp_path / "d3", tmp_path / "known"

    async def work() -> None:
        env = RealEnv()
        device = await open_device(env, path, IDENTITY, known)
        for clock in range(5):
            device.write_ceiling(clock, lambda _: None)
            await device.log.idle()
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
                await open_device(env, path, IDENTITY, known)
        assert len(list(Path("/proc/self/fd").iterdir())) <= before + 1

    asyncio.run(work())


def test_others_are_served_while_a_device_reads_its_log(tmp_path: Path) -> None:
    """A process has several devices, and one that had failed gets a new index, which may take minutes."""
    path, known = tmp_path / "d3", tmp_path / "known"
    turns = 0

    async def serve() -> None:
        nonlocal turns
        while True:
            await asyncio.sleep(0)
            turns += 1

    async def work() -> None:
        device = await open_device(RealEnv(), path, IDENTITY, known)
        for clock in range(5000):
            device.write_ceiling(clock, lambda _: None)
        await device.log.idle()
        device.close(clean=True)
        shutil.rmtree(path / "index")
        serving = asyncio.create_task(serve())
        device = await open_device(RealEnv(), path, IDENTITY, known)
        serving.cancel()
        assert device.recovered_records >= 5000
        assert turns > 50
        device.close(clean=True)

    asyncio.run(work())


def test_two_processes_do_not_share_a_device(tmp_path: Path) -> None:
    """The second is refused after a short wait."""

    async def scenario() -> None:
        await lock_device(tmp_path, 0.0)
        with pytest.raises(Conflict, match="in use"):
            await lock_device(tmp_path, 0.0)

    asyncio.run(scenario())


def test_an_older_copy_of_a_device_is_in_doubt_until_it_has_learned_again(tmp_path: Path) -> None:
    """Once: afterwards it opens like any other, and so does one whose disk was too full to count."""
    path, copy, known = tmp_path / "d3", tmp_path / "copy", tmp_path / "known" / "device-3"

    async def doubt(*, learn: bool = False) -> bool:
        device = await open_device(RealEnv(), path, IDENTITY, known)
        found = bool(device.state.doubt)
        if learn:
            await device.end_doubt()
        device.close(clean=True)
        return found

    async def work() -> None:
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

    asyncio.run(work())


def test_a_snapshot_of_a_running_device_is_an_older_copy_as_well(tmp_path: Path) -> None:
    """It has been opened as often as the device: what it lacks is told by how far the log had come."""
    path, copy, known = tmp_path / "d3", tmp_path / "copy", tmp_path / "known" / "device-3"

    async def opened() -> Device:
        return await open_device(RealEnv(), path, IDENTITY, known)

    async def promise(device: Device, ceiling_us: int) -> None:
        done = asyncio.get_running_loop().create_future()
        device.write_ceiling(ceiling_us, done.set_result)
        assert await done is None
        device.acceptor.ceiling_synced(ceiling_us)

    async def work() -> None:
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

    asyncio.run(work())


async def write(device: Device) -> None:
    done = asyncio.get_running_loop().create_future()
    device.write_ceiling(device.stored_ceiling_us + 1, done.set_result)
    assert await done is None


def test_a_disk_that_had_the_number_before_is_in_doubt(tmp_path: Path) -> None:
    """It left the ring with the highest number, which the next new device got; then it was mounted in its place."""
    path, old, known = tmp_path / "d3", tmp_path / "old", tmp_path / "known" / "device-3"

    async def doubt(times: int = 1) -> bool:
        for _ in range(times):
            device = await open_device(RealEnv(), path, IDENTITY, known)
            await write(device)
            device.close(clean=True)
        return bool(device.state.doubt)

    async def work() -> None:
        assert not await doubt(times=3)
        path.rename(old)
        known.unlink()
        assert not await doubt()
        shutil.rmtree(path)
        old.rename(path)
        assert await doubt()

    asyncio.run(work())


def test_a_device_that_was_killed_is_not_taken_for_an_older_copy(tmp_path: Path) -> None:
    """Whatever it wrote last, a lone mark or a record, and whether its segment had just ended."""
    path, known = tmp_path / "d3", tmp_path / "known" / "device-3"

    async def work() -> None:
        for number in range(12):
            device = await open_device(RealEnv(), path, IDENTITY, known)
            assert not device.state.doubt
            for _ in range(number % 3):
                await write(device)
            if number % 2:
                device.log.close_group()
                await device.log.idle()
            if number % 4 > 1:
                device.log.roll()
                await write(device)
            device.index.close(clean=False)
            device.log.close()
            assert device.release is not None
            device.release()

    asyncio.run(work())


def test_a_full_disk_casts_no_doubt_on_its_device(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It cannot write down that it was opened, and nobody else counts that."""

    def full(path: Path, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "no space left on device")

    async def opened() -> bool:
        device = await open_device(RealEnv(), tmp_path / "d3", IDENTITY, tmp_path / "known")
        doubt = bool(device.state.doubt)
        device.close(clean=True)
        return doubt

    async def work() -> None:
        assert not await opened()
        with monkeypatch.context() as patch:
            patch.setattr("core.real.write_durably", full)
            assert not await opened()
            assert not await opened()
        assert not await opened()

    asyncio.run(work())


def test_an_older_copy_is_known_although_the_machine_had_no_room_for_notes(tmp_path: Path) -> None:
    """They are written over those that are there."""
    path, copy = tmp_path / "d3", tmp_path / "copy"

    async def doubt(known: Path) -> bool:
        device = await open_device(RealEnv(), path, IDENTITY, known)
        await write(device)
        device.close(clean=True)
        return bool(device.state.doubt)

    async def work(system: Path) -> None:
        assert not await doubt(system / "device-3")
        shutil.copytree(path, copy)
        fill(system)
        assert not await doubt(system / "device-3")
        shutil.rmtree(path)
        copy.rename(path)
        assert await doubt(system / "device-3")

    with small_disk(tmp_path / "system", 2) as system:
        asyncio.run(work(system))


def test_a_promise_that_damage_has_taken_is_kept_although_the_clock_is_behind(
    tmp_path: Path,
) -> None:
    """The machine knows how far it went."""
    path, known = tmp_path / "d3", tmp_path / "known" / "device-3"

    async def work() -> None:
        device = await open_device(RealEnv(), path, IDENTITY, known)
        far_us = device.env.wall_us() + 10**12
        device.write_ceiling(far_us, lambda _: None)
        await device.log.idle()
        device.acceptor.ceiling_synced(far_us)
        device.log.close_group()
        await device.log.idle()
        device.close(clean=True)
        shutil.rmtree(path / "index")
        with (path / "log" / "00000001.seg").open("r+b") as file:
            file.seek(records.mark_bytes(1))
            file.write(b"?" * records.HEADER_BYTES)
        device = await open_device(RealEnv(), path, IDENTITY, known)
        assert device.acceptor.floor_us >= far_us
        device.close(clean=True)

    asyncio.run(work())
