"""Real clusters whose nodes inherit the security settings, and report where they differ."""

from __future__ import annotations

import asyncio
import datetime as dt
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from core.fault_injection import FAULTS_FILE
from core.installation import Installation, api_url, object_url
from ringstack.machine.self_signed import ensure_certificate
from ringstack.noded.cluster_state.activation import activate
from tests.support.labs.ha_lab import HaLab
from tests.support.running_cloud import RunningCloud
from tests.support.servers.postgres import PostgresServer
from tests.system.guests import wait_until
from tests.system.nodes import follows_the_database, free_ports, join

pytestmark = pytest.mark.long


def health(cloud: RunningCloud, ca_file: str | bool) -> list[str]:
    """Return the health check's text on each port of a node, or the client's error."""
    config, texts = Installation(cloud.data).config(), []
    for url in (object_url(config), api_url(config))[: 1 if config.identity else 2]:
        try:
            response = requests.get(f"{url}/healthcheck", verify=ca_file, timeout=30)
            assert (response.status_code == 200) == (response.text == "OK")
            texts.append(response.text)
        except requests.ConnectionError as error:
            texts.append(str(error))
    return texts


def serves_https(cloud: RunningCloud, ca_file: str) -> bool:
    is_enabled = bool(Installation(cloud.data).config().certificate)
    return is_enabled and set(health(cloud, ca_file)) == {"OK"}


def first_line(cloud: RunningCloud, *command: str) -> str:
    return cloud.command(*command, check=False).partition("\n")[0]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[list[RunningCloud]]:
    """Three nodes with SQLite. Only the first was configured, with HTTPS and encryption."""
    nodes = [RunningCloud(tmp_path / name) for name in ("alpha", "beta", "gamma")]
    (tmp_path / "faults").write_text("{}")
    nodes[0].inside = ("env", f"{FAULTS_FILE}={tmp_path / 'faults'}")
    try:
        nodes[0].command("config", "set", "encrypt_objects", "true")
        address = f"127.0.0.1:{free_ports()}"
        nodes[0].up("--tls", "--name", "alpha", "--devices", "3", "--cluster-listen", address)
        for zone, node in enumerate(nodes[1:], 2):
            join(nodes[0], node.data, node.data.name, "--zone", str(zone))
        yield nodes
    finally:
        for node in nodes:
            node.end()


@pytest.mark.filterwarnings("ignore::urllib3.exceptions.InsecureRequestWarning")
def test_nodes_inherit_settings_and_report_their_faults(
    cluster: list[RunningCloud], tmp_path: Path
) -> None:
    alpha, beta, gamma = cluster
    ca_file = alpha.env["OS_CACERT"]
    assert all(serves_https(node, ca_file) for node in cluster)
    assert Installation(gamma.data).config().encrypt_objects
    wait_until(lambda: "3 nodes have the same shared" in beta.command("doctor", check=False))

    alpha.command("config", "set", "tls", "false")
    wait_until(lambda: not Installation(gamma.data).config().certificate)
    wait_until(lambda: "ok   shared settings" in gamma.command("doctor", check=False))
    wait_until(lambda: not Installation(beta.data).config().certificate)
    beta.down()
    gamma.command("config", "set", "tls", "true")
    wait_until(lambda: serves_https(alpha, ca_file) and serves_https(gamma, ca_file))
    assert "http://" not in beta.command("up", "--detach")
    assert health(beta, ca_file) == ["OK"]
    wait_until(lambda: all(serves_https(node, ca_file) for node in cluster))

    (tmp_path / "faults").write_text(json.dumps({"clock_skew_s": 86_400}))
    wait_until(lambda: all("clock" in text for text in health(alpha, ca_file)))
    assert health(beta, ca_file) == health(gamma, ca_file) == ["OK"]
    for command in (["doctor"], ["status"], ["ha", "status"]):
        assert "node alpha cannot check signatures" in first_line(beta, *command)
    (tmp_path / "faults").write_text("{}")
    wait_until(lambda: serves_https(alpha, ca_file))

    alpha.command("ring", "apply")
    beta.down()
    assert "can be read and written" in first_line(alpha, "ring", "status")
    wait_until(lambda: health(alpha, ca_file) == ["OK", "OK"])
    gamma.down()
    wait_until(lambda: all("too few storage devices" in text for text in health(alpha, ca_file)))
    for command in (["doctor"], ["status"], ["ha", "status"], ["ring", "status"]):
        assert "queues cannot be read or written" in first_line(alpha, *command)

    alpha.down()
    files = tmp_path / "old.crt", tmp_path / "old.key"
    ensure_certificate(*files, ["127.0.0.1"], dt.datetime.now(dt.UTC) - dt.timedelta(days=900))
    output = alpha.up("--certificate", str(files[0]), "--certificate-key", str(files[1]))
    assert output.startswith("Ringstack is running, but cannot serve all requests")
    assert "certificate expired" in output
    assert all("certificate expired" in text for text in health(alpha, ca_file=False))


def test_https_and_the_backup_record_spread_with_high_availability(
    tmp_path: Path, postgres: PostgresServer
) -> None:
    with HaLab(tmp_path, database=postgres.new_database()) as lab:
        asyncio.run(activate(lab.nodes[0].installation, [machine.name for machine in lab.nodes]))
        wait_until(lambda: all(map(follows_the_database, lab.nodes)))
        first, second, _ = (machine.cloud for machine in lab.nodes)
        second.command("config", "set", "tls", "true")
        ca_file = json.loads(second.command("env", "--format", "json"))["OS_CACERT"]
        wait_until(lambda: all(serves_https(machine.cloud, ca_file) for machine in lab.nodes))
        first.command("backup", "create")
        status_file = second.data / "backup" / "status.json"
        wait_until(lambda: status_file.exists() and "store" in status_file.read_text())
        wait_until(lambda: "\nhealthy" in second.command("ha", "status", check=False))
        assert "clocks: 3 nodes agree" in second.command("ha", "status")
