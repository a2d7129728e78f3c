"""Full real disks: writes get 507 while reads and deletes work, even after kill -9."""

from __future__ import annotations

import contextlib
import random
from pathlib import Path

import pytest

from objectd.device import FULL_RESERVE_BYTES
from store.split.monitor import WRITES_PER_CHECK
from tests.support.running_cloud import RunningCloud
from tests.support.small_disk import fill, free_bytes, small_disk
from tests.system.swift import Swift

pytestmark = pytest.mark.slow

DISK_MIB = (FULL_RESERVE_BYTES >> 20) + 24
MIB = 1 << 20
SMALL_BODY = b"y" * 8000


@pytest.fixture
def disks(tmp_path: Path):
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(small_disk(tmp_path / f"disk{number}", DISK_MIB))
            for number in range(4)
        ]


@pytest.fixture
def cloud(tmp_path: Path, disks: list[Path]):
    running = RunningCloud(tmp_path / "data")
    running.up("--devices", ",".join(map(str, disks)))
    yield running
    running.end()


def body(number: int) -> bytes:
    return random.Random(number).randbytes(MIB)


def store_until_full(swift: Swift) -> int:
    """Store 1 MiB objects until one gets 507, and return the number stored."""
    for number in range(200):
        status = swift.put(f"c/o{number}", body(number))
        if status != 201:
            assert status == 507
            return number
    raise AssertionError("the disks never got full")


def overwrite_until_full(swift: Swift) -> None:
    """Overwrite a small object until no placement has room for it.

    The disks do not fill at the same write. Until the last ones do, the outcome depends on the
    blob's random placement, and on whether the proxy has checked the range and stopped inlining.
    """
    statuses: list[int] = []
    refusals = [507] * (2 * WRITES_PER_CHECK)
    while statuses[-len(refusals) :] != refusals:
        assert len(statuses) < 1000, "the disks never got full"
        statuses.append(swift.put("c/small", SMALL_BODY))
    assert set(statuses) == {201, 507}


def check_objects(swift: Swift, count: int) -> None:
    for number in range(count):
        assert swift.get(f"c/o{number}") == body(number)
    assert len(swift.names("c")) == count


def test_full_disks_return_507_and_keep_serving_reads(
    cloud: RunningCloud, disks: list[Path]
) -> None:
    """Fill the disks to the reserve and then completely, killing and restarting the cloud."""
    with Swift(cloud) as swift:
        assert swift.put("c") == 201
        count = store_until_full(swift)
        assert count >= 12
        check_objects(swift, count)
        overwrite_until_full(swift)
        assert {swift.put("c/small", SMALL_BODY) for _ in range(100)} == {507}, "once full, full"
        assert swift.delete("c/small") == 204
        assert swift.delete("c/o0") == 204
        assert swift.call("GET", "c/o0").status_code == 404
        assert swift.put("c/o0", b"tiny") == 201
        assert swift.delete("c/o0") == 204

    fillers = [fill(disk) for disk in disks]
    for _ in range(20):  # The devices may still be releasing the space of deleted data.
        if not [fill(disk) for disk in disks if free_bytes(disk)]:
            break
    else:
        pytest.fail("the disks cannot be filled")
    with Swift(cloud) as swift:
        assert swift.put("c/o0", body(0)) in {503, 507}
        for number in range(1, count):
            assert swift.get(f"c/o{number}") == body(number)
    cloud.kill_everything()
    cloud.up()
    with Swift(cloud) as swift:
        for number in range(1, count):
            assert swift.get(f"c/o{number}") == body(number)
        assert len(swift.names("c")) == count - 1
        assert swift.put("c/o0", body(0)) in {503, 507}
    report = cloud.command("doctor", check=False)
    assert report.count("device d") == 4

    for filler in fillers:
        filler.unlink()
    for disk in disks:  # Space is available again, as if another program had freed it.
        Path(disk).stat()
    with Swift(cloud) as swift:
        assert swift.put("c/tiny", b"room again") == 201
        assert swift.get("c/tiny") == b"room again"
    cloud.kill_everything()
    cloud.up()
    with Swift(cloud) as swift:
        assert swift.get("c/tiny") == b"room again"
        for number in range(1, count):
            assert swift.get(f"c/o{number}") == body(number)


def test_one_full_disk_is_invisible_to_clients(cloud: RunningCloud, disks: list[Path]) -> None:
    """Blobs go to a handoff device, and registers to the other two replicas."""
    filler = fill(disks[0])
    with Swift(cloud) as swift:
        assert swift.put("c") == 201
        for number in range(6):
            assert swift.put(f"c/o{number}", body(number)) == 201
        check_objects(swift, 6)
        filler.unlink()
        assert swift.put("c/o6", body(6)) == 201
        check_objects(swift, 7)
