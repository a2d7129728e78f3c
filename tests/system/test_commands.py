"""The documented CLI commands, tested against real processes."""

from __future__ import annotations

import asyncio
import json
import os
import select
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import psutil
import pytest
import requests

from core.installation import Installation
from ringstack.cli.api_client import OpenStack
from ringstack.cli.cloud.default_resources import ensure_flavors, is_seeded
from tests.support import load_clock
from tests.support.running_cloud import BIN, RunningCloud, kill, wait_for_exit
from tests.system.swift import Swift

pytestmark = pytest.mark.slow

LIBRARIES = "import sqlalchemy.ext.asyncio, numpy, cryptography.x509, lxml.etree"
# Time to the first PUT, as a multiple of the time to import LIBRARIES, which is independent of this
# project's code.
FIRST_PUT_RATIO_MAX = 8.0
# PSS depends on the other tests that share library pages, so `test_idle_memory.py` checks it alone.
ANONYMOUS_BYTES_MAX = 350_000_000
CANARY = "canary-5e1d9c"


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory):
    running = RunningCloud(tmp_path_factory.mktemp("commands") / "data")
    running.up()
    with Swift(running) as swift:
        assert swift.put("c") == 201
    yield running
    running.end()


def wait_until_all_ready(cloud: RunningCloud) -> list[dict[str, Any]]:
    """Wait until all processes are ready and return their status rows.

    `up` does not wait for the node daemon, which serves no clients.
    """
    deadline = load_clock.now_s() + 20
    while True:
        rows = cloud.processes()
        if all(row["ready"] for row in rows) or load_clock.now_s() > deadline:
            return rows


def test_status_shows_every_process_with_ports_and_memory(cloud: RunningCloud) -> None:
    """All processes are alive and ready, and together allocate less than 350 MB."""
    rows = wait_until_all_ready(cloud)
    names = [row["name"] for row in rows]
    assert names[0] == "supervisor"
    assert {"objectd-0", "objectd-1", "objectd-2", "objectd-3", "proxy-0"} <= set(names)
    for row in rows:
        assert row["ready"]
        os.kill(row["pid"], 0)
        assert row["pss_bytes"] > 1_000_000
    http = {row["ports"]["http"] for row in rows if row["name"].startswith("proxy")}
    assert len(http) == 1
    assert all("metrics" in row["ports"] for row in rows[1:])
    mappings = (each for row in rows for each in psutil.Process(row["pid"]).memory_maps())
    assert sum(mapping.anonymous for mapping in mappings) <= ANONYMOUS_BYTES_MAX
    table = cloud.command("status").splitlines()
    assert len(table) == len(rows) + 3
    assert "can be read and written" in table[0]
    assert "MiB" in table[-1]


def test_metrics_are_served_only_on_loopback(cloud: RunningCloud) -> None:
    """Each daemon serves its own metrics."""
    with Swift(cloud) as swift:
        swift.put("c/counted", b"x")
    for row in cloud.processes()[1:]:
        port = row["ports"]["metrics"]
        text = requests.get(f"http://127.0.0.1:{port}/metrics", timeout=10).text
        assert "# TYPE ringstack_" in text or row["name"].startswith("proxy")
        if row["name"].startswith("objectd"):
            assert "_free_bytes" in text
    listening = subprocess.run(
        ["cat", "/proc/net/tcp"], capture_output=True, text=True, check=True
    ).stdout
    for row in cloud.processes()[1:]:
        port = f":{row['ports']['metrics']:04X}"
        addresses = [line.split()[1] for line in listening.splitlines() if port in line.split()[1]]
        assert all(address.startswith("0100007F") for address in addresses)


def test_logs_never_contain_secrets(cloud: RunningCloud) -> None:
    """Tokens, keys, signatures, bodies and metadata must not appear in any log."""
    secrets = json.loads((cloud.data / "secrets.json").read_text())
    with Swift(cloud) as swift:
        assert swift.put("c/o", CANARY.encode(), X_Object_Meta_Secret=CANARY) == 201
        assert CANARY.encode() in swift.get("c/o")
        assert swift.call("GET", f"c/o?temp_url_sig={CANARY}").status_code in {200, 401}
        swift.call("GET", "c/o", X_Auth_Token=CANARY)
        token = swift.token
    cloud.run("aws", "s3", "ls", "s3://c")
    cloud.run("aws", "s3", "presign", "s3://c/o")
    deadline = load_clock.now_s() + 60
    while "c/o" not in cloud.command("logs", "-n", "50"):
        assert load_clock.now_s() < deadline, "the access log does not show the request"
    written = b"".join(path.read_bytes() for path in (cloud.data / "logs").iterdir())
    words = [CANARY, token, secrets["secret_key"], secrets["key"], secrets["cluster_key"]]
    for word in [*words, secrets["token_key"]]:
        assert word.encode() not in written
    assert "proxy-0" in cloud.command("logs", "proxy-0", "-n", "3")


def test_doctor_and_env_report_a_healthy_cloud(cloud: RunningCloud) -> None:
    """All checks pass, every device is checked, and the credentials work."""
    report = cloud.command("doctor")
    assert "BAD" not in report
    assert report.count("device d") == 4
    values = json.loads(cloud.command("env", "--format", "json"))
    assert values == cloud.env
    assert cloud.run("aws", "s3", "ls").stdout.split()[-1] == "c"


def test_second_up_reports_already_running(cloud: RunningCloud) -> None:
    """The command succeeds, prints the endpoints and starts no new process."""
    before = [row["pid"] for row in cloud.processes()]
    output = cloud.command("up", "--detach")
    assert "already running" in output
    assert cloud.env["AWS_ENDPOINT_URL"] in output
    assert [row["pid"] for row in cloud.processes()] == before


def test_cloud_counts_as_seeded_once_flavors_exist(cloud: RunningCloud) -> None:
    """A cloud created without root is seeded when root starts it.

    Flavors are created last, so they mark seeding as complete.
    """
    installation = Installation(cloud.data)
    assert not asyncio.run(is_seeded(installation))

    async def make() -> None:
        api = OpenStack(installation)
        await api.log_in()
        await ensure_flavors(api)

    asyncio.run(make())
    assert asyncio.run(is_seeded(installation))


def test_port_in_use_is_reported(cloud: RunningCloud, tmp_path: Path) -> None:
    """The error names the port and the option to change, and nothing is left running."""
    port = cloud.env["AWS_ENDPOINT_URL"].rpartition(":")[2]
    other = RunningCloud(tmp_path / "other")
    result = subprocess.run(
        [
            BIN / "ringstack",
            "up",
            "--detach",
            "--without",
            "compute",
            "--object-port",
            port,
            "--api-port",
            "0",
            "--data",
            str(other.data),
        ],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert result.returncode == 1
    assert port in result.stderr
    assert "--object-port" in result.stderr
    assert "Traceback" not in result.stderr
    assert json.loads(other.command("status", "--json"))["running"] is False


@pytest.mark.long
def test_two_clouds_run_independently(cloud: RunningCloud, tmp_path: Path) -> None:
    """Each has its own data, port and credentials, and stopping one spares the other."""
    other = RunningCloud(tmp_path / "other")
    other.up("--devices", "1")
    with Swift(other) as other_client, Swift(cloud) as main_client:
        assert other_client.put("c") == 201
        assert other_client.put("c/o", b"theirs") == 201
        assert main_client.put("c/o", b"ours") == 201
        assert other_client.get("c/o") == b"theirs"
        other.down()
        assert main_client.get("c/o") == b"ours"


def read_until(stream, text: bytes, timeout_s: float) -> bytes:
    """Read a process's output until it contains `text`."""
    data = b""
    deadline = load_clock.now_s() + timeout_s
    while text not in data:
        while not select.select([stream], [], [], 1)[0]:
            assert load_clock.now_s() < deadline, f"{text!r} is missing from: {data.decode()}"
        piece = os.read(stream.fileno(), 4096)
        assert piece, f"the command ended: {data.decode()}"
        data += piece
    return data


def run_until_signal(running: RunningCloud, signal_number: int) -> None:
    """Start in the foreground, store an object, send a signal and check the shutdown."""
    command = [
        BIN / "ringstack",
        "up",
        "--without",
        "compute",
        "--object-port",
        "0",
        "--api-port",
        "0",
        "--data",
        str(running.data),
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        assert process.stdout is not None
        read_until(process.stdout, b"Press Ctrl-C to stop", 60)
        running.env = json.loads(running.command("env", "--format", "json"))
        with Swift(running) as swift:
            assert swift.put("c") in {201, 202}
            assert swift.put(f"c/{signal_number}", b"kept") == 201
        pids = [row["pid"] for row in running.processes()]
        process.send_signal(signal_number)
        output = process.stdout.read()
        assert process.wait(30) == 0
        assert b"stopped" in output
        assert b"Traceback" not in output
    for pid in pids:
        assert not Path(f"/proc/{pid}").exists()
    for marker in running.data.glob("devices/*/index/clean"):
        assert marker.read_bytes().startswith(b"clean")


@pytest.mark.long
def test_foreground_run_stops_cleanly_on_signals(tmp_path: Path) -> None:
    """After Ctrl-C or SIGTERM, all processes exit and the next start replays nothing."""
    running = RunningCloud(tmp_path / "data")
    run_until_signal(running, signal.SIGINT)
    run_until_signal(running, signal.SIGTERM)
    running.up()
    with Swift(running) as swift:
        assert swift.get(f"c/{signal.SIGINT}") == b"kept"
        assert swift.get(f"c/{signal.SIGTERM}") == b"kept"
    log = running.command("logs", "objectd-0", "-n", "100").splitlines()
    starts = [line for line in log if " recovered " in line]
    assert len(starts) == 3
    assert all(" recovered 0 records" in line for line in starts)
    running.down()


@pytest.mark.long
def test_restart_serves_its_first_put_quickly(cloud: RunningCloud) -> None:
    """The limit is relative to the import time of some libraries, since machines differ."""
    ratios: list[float] = []
    for number in range(3):
        cloud.down()
        started = time.monotonic()
        subprocess.run([sys.executable, "-c", LIBRARIES], check=True)
        library_s = time.monotonic() - started
        started = time.monotonic()
        cloud.command("up", "--detach")
        with Swift(cloud) as swift:
            assert swift.put(f"c/o{number}", b"x") == 201
        ratios.append((time.monotonic() - started) / library_s)
        if ratios[-1] <= FIRST_PUT_RATIO_MAX:
            break
    assert min(ratios) <= FIRST_PUT_RATIO_MAX, ratios


def test_failed_start_reports_the_cause_and_leaves_nothing_running(tmp_path: Path) -> None:
    """The device belongs to another cloud, and the daemon's error must be shown."""
    disks = [tmp_path / f"disk{n}" for n in range(2)]
    for disk in disks:
        disk.mkdir()
    first = RunningCloud(tmp_path / "one")
    first.up("--devices", ",".join(map(str, disks)))
    first.down()
    second = RunningCloud(tmp_path / "two")
    ports = ["--object-port", "0", "--api-port", "0"]
    arguments = [*ports, "--without", "compute", "--devices", ",".join(map(str, disks))]
    result = subprocess.run(
        [BIN / "ringstack", "up", "--detach", "--data", str(second.data), *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=90,
    )
    assert result.returncode == 1
    assert "belongs to device 0 of installation" in result.stderr
    assert json.loads(second.command("status", "--json"))["running"] is False


@pytest.mark.long
def test_terminated_benchmark_stops_its_cloud(tmp_path: Path) -> None:
    """Its scratch files are also removed, at any stage of the run."""
    command = [BIN / "ringstack", "bench", "object", "--scratch", tmp_path, "--seconds", "60"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        deadline = load_clock.now_s() + 60
        pid = None
        while pid is None:
            assert load_clock.now_s() < deadline
            assert process.poll() is None
            time.sleep(0.05)
            for data in tmp_path.glob("*/cloud"):
                pid = Installation(data).supervisor_pid()
        process.terminate()
        assert process.wait(60) == 128 + signal.SIGTERM
    wait_for_exit(pid)
    assert not list(tmp_path.iterdir())


def test_killing_the_supervisor_stops_its_daemons(cloud: RunningCloud) -> None:
    """The next start waits for the old daemons to exit and finds all data."""
    with Swift(cloud) as swift:
        assert swift.put("c/left", b"x" * 100_000) == 201
    rows = cloud.processes()
    kill(int(rows[0]["pid"]))
    cloud.up()
    for row in rows:
        wait_for_exit(int(row["pid"]))
    with Swift(cloud) as swift:
        assert swift.get("c/left") == b"x" * 100_000
    # The last daemons may not have started yet.
    before = {row["pid"] for row in rows if row["pid"]}
    assert not before & {row["pid"] for row in cloud.processes()}
