"""Start-up and shutdown under adverse conditions: a slow disk, no database, newer data."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from core.data_format import DATA_FORMAT
from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import BIN, RunningCloud
from tests.support.servers.postgres import PostgresServer
from tests.system.cloud_files import file_contents

pytestmark = pytest.mark.slow

# The health check of a device becomes due while the index is being closed.
OBJECTD_WITH_SLOW_SYNC = """
import time
from objectd import main
from objectd.index.lmdb import LmdbIndex
from objectd.maintenance import device_recovery
device_recovery.PROBE_S = (0.05,)
close = LmdbIndex.close
LmdbIndex.close = lambda self, *, clean: (time.sleep(0.2), close(self, clean=clean))
main.main()
"""


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[RunningCloud]:
    cloud = RunningCloud(tmp_path / "data")
    yield cloud
    cloud.end()


@pytest.fixture
def database_server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.stop()


def test_slow_final_sync_keeps_the_indexes(cloud: RunningCloud) -> None:
    output = cloud.up("--devices", "2", "--objectd-count", "1")
    assert "one disk failure loses all data" in output
    cloud.down()
    reader, writer = os.pipe()
    arguments = ("--data", str(cloud.data), "--name", "objectd-0")
    objectd = subprocess.Popen(
        [sys.executable, "-c", OBJECTD_WITH_SLOW_SYNC, *arguments],
        env={**os.environ, "RINGSTACK_READY_FD": str(writer)},
        pass_fds=[writer],
        stderr=subprocess.PIPE,
    )
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        metrics_port = json.loads(pipe.read())["metrics"]
    requests.get(f"http://127.0.0.1:{metrics_port}/metrics", timeout=30)  # Signals are handled now.
    objectd.terminate()
    assert b"has failed" not in objectd.communicate()[1]
    assert len(list(cloud.data.glob("devices/*/index/clean"))) == 2


def test_newer_data_is_rejected_before_anything_is_opened(cloud: RunningCloud) -> None:
    cloud.up("--devices", "1")
    cloud.down()
    path = cloud.data / "config.json"
    settings = json.loads(path.read_text())
    path.write_text(json.dumps(settings | {"data_format": DATA_FORMAT + 1}))
    before = file_contents(cloud.data)
    for command in (["up", "--detach"], ["demo"], ["fsck"]):
        result = subprocess.run(
            [BIN / "ringstack", *command, "--data", cloud.data],
            capture_output=True,
            text=True,
            check=False,
        )
        assert result.returncode == 1
        assert "Install the newer release again" in result.stderr, command
    assert file_contents(cloud.data) == before
    path.write_text(json.dumps(settings))


@pytest.mark.long
def test_storage_starts_without_the_database(
    cloud: RunningCloud, database_server: PostgresServer
) -> None:
    url = database_server.new_database()
    with database_server.stopped():
        assert "apid is waiting for the database" in cloud.up("--devices", "1", "--database", url)
        ready = {row["name"] for row in cloud.processes() if row["ready"]}
        assert {"objectd-0", "proxy-0"} <= ready
        assert "waiting for the database" in cloud.command("doctor", check=False)
        assert requests.get(cloud.env["OS_AUTH_URL"], timeout=30).status_code == 503
    until(lambda: all(row["ready"] for row in cloud.processes()), "the start of the APIs")
    assert not any(row["restarts"] for row in cloud.processes())
    cloud.run("swift", "post", "container")


@pytest.mark.long
@pytest.mark.parametrize("outage", ["database", "api"])
def test_hosts_stay_up_across_an_outage(
    cloud: RunningCloud, database_server: PostgresServer, outage: str
) -> None:
    """The host is killed at the start of the outage, so no early heartbeat can hide the bug."""
    cloud.up("--devices", "1", "--database", database_server.new_database())
    token = cloud.run("openstack", "token", "issue", "-f", "value", "-c", "id").stdout.strip()
    url = cloud.env["OS_AUTH_URL"].split("/identity")[0] + "/compute/v2.1/os-services"

    def host_states() -> list[str]:
        response = requests.get(url, headers={"X-Auth-Token": token}, timeout=60)
        services = response.json()["services"] if response.ok else []
        return [service["state"] for service in services if service["binary"] == "nova-compute"]

    host = subprocess.Popen([sys.executable, "-m", "computed.fakehost", "--data", cloud.data])
    try:
        until(lambda: host_states() == ["up"], "the first heartbeat")
    finally:
        host.kill()
        host.wait()
    if outage == "database":
        with database_server.stopped():
            time.sleep(20)  # Longer than the heartbeat timeout.
    else:
        cloud.down()
        time.sleep(20)
        cloud.up()
    assert until(host_states, "the recovery of the API") == ["up"]
    until(lambda: host_states() == ["down"], "the heartbeat timeout")
