"""Client-visible behaviour when each kind of daemon is killed with SIGKILL."""

from __future__ import annotations

import json
import random
import subprocess
import threading
import time

import pytest

from tests.support import load_clock
from tests.support.running_cloud import BIN, RunningCloud, kill, wait_for_exit
from tests.system.swift import Swift

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory):
    running = RunningCloud(tmp_path_factory.mktemp("kill") / "data")
    running.up()
    with Swift(running) as swift:
        assert swift.put("c") == 201
        assert swift.put("coded", X_Storage_Policy="erasure-2-1") == 201
    yield running
    running.end()


def retry(action, seconds: float = 10.0):
    """Call a function and retry it, as any client would when a proxy dies."""
    deadline = load_clock.now_s() + seconds
    while True:
        try:
            return action()
        except (OSError, AssertionError):
            if load_clock.now_s() > deadline:
                raise


def test_acknowledged_writes_are_readable_right_after_a_kill(cloud: RunningCloud) -> None:
    """Each daemon is killed in turn, and reads are checked before and after its restart."""
    names = [row["name"] for row in cloud.processes() if row["name"] != "supervisor"]
    bodies: dict[str, bytes] = {}
    for number, victim in enumerate(names):
        for size in (100, 50_000, 5_000_000):
            for container in ("c", "coded"):
                path = f"{container}/{victim}-{size}"
                bodies[path] = random.Random(f"{number}{path}").randbytes(size)

                def put(path: str = path) -> None:
                    with Swift(cloud) as swift:
                        assert swift.put(path, bodies[path]) == 201

                retry(put)
        before = cloud.pid(victim)
        kill(before)

        def read_back() -> None:
            with Swift(cloud) as swift:
                for path, content in bodies.items():
                    assert swift.get(path) == content

        retry(read_back)
        wait_for_exit(before)
    deadline = load_clock.now_s() + 20
    while True:
        rows = {row["name"]: row for row in cloud.processes()}
        if all(row["ready"] for row in rows.values()):
            break
        assert load_clock.now_s() < deadline
    assert all(rows[name]["restarts"] >= 1 for name in names)
    # Retry until the proxies have reconnected to the new apid.
    with retry(lambda: Swift(cloud)) as swift:
        for path, content in bodies.items():
            assert swift.get(path) == content
        assert len(swift.names("c")) + len(swift.names("coded")) == len(bodies)


@pytest.mark.long
def test_write_interrupted_by_killing_everything_is_atomic(cloud: RunningCloud) -> None:
    """Like a power cut: acknowledged objects survive, and the others are never torn."""
    acknowledged: dict[str, bytes] = {}
    stop = threading.Event()

    def write(number: int) -> None:
        count = 0
        try:
            with retry(lambda: Swift(cloud)) as swift:
                while not stop.is_set():
                    path = f"c/cut-{number}-{count}"
                    content = random.Random(path).randbytes(300_000)
                    if swift.put(path, content) == 201:
                        acknowledged[path] = content
                    count += 1
        except (OSError, AssertionError):
            return

    writers = [threading.Thread(target=write, args=(number,)) for number in range(4)]
    for writer in writers:
        writer.start()
    while len(acknowledged) < 40:
        assert any(writer.is_alive() for writer in writers)
        time.sleep(0.01)
    cloud.kill_everything()
    stop.set()
    for writer in writers:
        writer.join()
    cloud.up()
    with Swift(cloud) as swift:
        for path, content in acknowledged.items():
            assert swift.get(path) == content
        for name in swift.names("c?prefix=cut-"):
            path = f"c/{name}"
            assert swift.get(path) == random.Random(path).randbytes(300_000)


@pytest.mark.long
def test_histories_under_kill_and_pause_are_linearizable() -> None:
    """Run `ringstack check linear` for twenty seconds."""
    result = subprocess.run(
        [BIN / "ringstack", "check", "linear", "--seconds", "20", "--clients", "8", "--json"],
        capture_output=True,
        text=True,
        check=False,
        timeout=600,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    report = json.loads(result.stdout)
    assert report["verdict"] == "valid"
    assert report["answered"] > 50
    assert report["on versions"] > 50
    assert report["faults: kill"] >= 1
