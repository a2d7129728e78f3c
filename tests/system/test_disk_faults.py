"""Bit rot and failure on real disks: reads stay correct and damage is repaired."""

from __future__ import annotations

import contextlib
import json
import os
import random
import signal
import subprocess
import time
import urllib.request
from pathlib import Path

import pytest

from tests.support import load_clock
from tests.support.running_cloud import RunningCloud
from tests.support.small_disk import command
from tests.system.swift import Swift

pytestmark = pytest.mark.slow

SIZES = (10, 4000, 9000, 70_000, 300_000, 1_500_000)


def body(number: int) -> bytes:
    return random.Random(number).randbytes(SIZES[number % len(SIZES)])


def put_objects(swift: Swift, first: int, last: int) -> None:
    for number in range(first, last):
        assert swift.put(f"c/o{number}", body(number)) == 201


def check_objects(swift: Swift, first: int, last: int) -> None:
    for number in range(first, last):
        assert swift.get(f"c/o{number}") == body(number), number


def flip_bits(device: Path, rng: random.Random, flips: int) -> None:
    """Flip random bits in a device's log while its process is running."""
    for segment in sorted((device / "log").iterdir()):
        size = segment.stat().st_size
        with segment.open("r+b") as file:
            for _ in range(flips):
                at = rng.randrange(size)
                file.seek(at)
                byte = file.read(1)[0]
                file.seek(at)
                file.write(bytes([byte ^ 1 << rng.randrange(8)]))


def scrub_rounds(device: Path) -> int:
    """Return a device's completed scrub rounds; its first starts at a random time."""
    position = device / "scrub.json"
    return json.loads(position.read_text())["rounds"] if position.exists() else 0


def test_flipped_bits_are_detected_and_repaired(tmp_path: Path) -> None:
    """Reads stay correct, and one scrub finds and repairs all damage in a device's log."""
    cloud = RunningCloud(tmp_path / "data")
    cloud.up()
    try:
        swift = Swift(cloud)
        swift.put("c", b"")
        put_objects(swift, 0, 60)
        devices = sorted((tmp_path / "data" / "devices").iterdir())
        flip_bits(devices[1], random.Random(5), 40)
        check_objects(swift, 0, 60)
        before = {device.name: scrub_rounds(device) for device in devices}
        report = json.loads(cloud.command("scrub", "--rate", "500", "--json"))
        assert report["damaged"] == 0
        assert {row["rounds"] - before[row["device"]] for row in report["devices"]} == {1}
        again = json.loads(cloud.command("scrub", "--rate", "500", "--json"))
        assert again["damaged"] == 0
        check_objects(swift, 0, 60)
        # With another device stopped, reads need the repaired one.
        for name in ("objectd-0", "objectd-2"):
            with contextlib.suppress(ProcessLookupError):
                os.kill(cloud.pid(name), signal.SIGSTOP)
            check_objects(swift, 0, 60)
            os.kill(cloud.pid(name), signal.SIGCONT)
    finally:
        cloud.down()


@contextlib.contextmanager
def ext4(image: Path, path: Path):
    """Mount a file-backed ext4 file system that turns read-only on its first error."""
    with image.open("wb") as file:
        file.truncate(600 << 20)
    command("mkfs.ext4", "-q", "-F", "-m", "0", image)
    path.mkdir(parents=True)
    command("mount", "-o", "loop,errors=remount-ro", image, path)
    try:
        yield
    finally:
        command("umount", "-l", path)


def is_writable(cloud: RunningCloud, device: str) -> bool:
    """Return True if the metrics of a device's process report it as writable."""
    row = next(row for row in cloud.processes() if row["name"] == f"objectd-{device}")
    address = f"http://127.0.0.1:{row['ports']['metrics']}/metrics"
    with urllib.request.urlopen(address, timeout=5) as response:
        text = response.read().decode()
    return any(
        line.rstrip().endswith((" 1", " 1.0"))
        for line in text.splitlines()
        if "writable" in line and not line.startswith("#")
    )


def wait_until(condition, seconds: float) -> None:
    deadline = load_clock.now_s() + seconds
    while not condition():
        assert load_clock.now_s() < deadline, "it took too long"
        time.sleep(0.3)


@pytest.mark.long
def test_read_only_disk_is_bypassed_and_reopened_after_repair(tmp_path: Path) -> None:
    """Reads and writes continue, and the repaired file system is reopened automatically."""
    images = [tmp_path / "one.img", tmp_path / "two.img"]
    disk = tmp_path / "disk"
    with contextlib.ExitStack() as stack:
        stack.enter_context(ext4(images[0], disk))
        cloud = RunningCloud(tmp_path / "data")
        others = [str(tmp_path / f"plain{number}") for number in range(3)]
        for other in others:
            Path(other).mkdir()
        cloud.up("--devices", ",".join([str(disk), *others]))
        try:
            swift = Swift(cloud)
            swift.put("c", b"")
            put_objects(swift, 0, 20)
            loop = command("findmnt", "-no", "SOURCE", disk).strip()
            Path(f"/sys/fs/ext4/{Path(loop).name}/trigger_fs_error").write_text("1")
            put_objects(swift, 20, 40)
            check_objects(swift, 0, 40)
            assert not is_writable(cloud, "0")
            command("cp", "--sparse=always", images[0], images[1])
            subprocess.run(["e2fsck", "-fy", images[1]], check=False, capture_output=True)
            command("umount", "-l", disk)
            assert not is_writable(cloud, "0")
            command("mount", "-o", "loop", images[1], disk)
            wait_until(lambda: is_writable(cloud, "0"), 90)
            put_objects(swift, 40, 60)
            check_objects(swift, 0, 60)
            assert json.loads(cloud.command("scrub", "--rate", "500", "--json"))["damaged"] == 0
        finally:
            cloud.down()
