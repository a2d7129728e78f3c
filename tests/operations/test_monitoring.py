"""Debian's Prometheus monitors a real cloud with the shipped rules and dashboard queries."""

from __future__ import annotations

import contextlib
import datetime as dt
import json
import math
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests
import yaml

from core.installation import Installation
from ringstack.machine import self_signed
from ringstack.machine.certificate import certificate_names
from ringstack.machine.ports import free_port
from tests.support.doc_page import run_page
from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import RunningCloud
from tests.support.servers.prometheus import Prometheus, program, promtool
from tests.system.nodes import free_ports, join
from tests.system.swift import Swift

pytestmark = pytest.mark.long

FILES = Path(__file__).parents[2] / "deploy" / "monitoring"
TIMEOUT_S = 90
DASHBOARD_VARIABLES = {"$job": "ringstack", "$node": ".*", "$__rate_interval": "10m"}


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[RunningCloud]:
    cloud = RunningCloud(tmp_path / "cloud")
    yield cloud
    cloud.end()


@contextlib.contextmanager
def prometheus_for(cloud: RunningCloud, *arguments: str) -> Iterator[Prometheus]:
    """Run Prometheus with the generated configuration and the shipped rules, but faster."""
    rules, path = cloud.data.with_name("rules.yml"), cloud.data.with_name("prometheus.yml")
    rules.write_text(re.sub(r"(?m)^( +for:) .*", r"\1 4s", (FILES / "alerts.yml").read_text()))
    config = yaml.safe_load(cloud.command("metrics", "config", *arguments))
    # The interval must exceed the time for which a scrape waits for a daemon that hangs.
    config["scrape_configs"][0]["scrape_interval"] = "5s"
    config |= {"global": {"evaluation_interval": "2s"}, "rule_files": [str(rules)]}
    path.write_text(yaml.safe_dump(config))
    prometheus = Prometheus(path)
    try:
        yield prometheus
    finally:
        prometheus.stop()


def wait_for(prometheus: Prometheus, expression: str) -> None:
    until(lambda: prometheus.query(expression), expression, TIMEOUT_S)


def firing(prometheus: Prometheus) -> dict[str, dict[str, str]]:
    """Return the labels and annotations of the firing alerts, by name without the prefix."""
    return {
        alert["labels"]["alertname"].removeprefix("Ringstack"): alert["labels"]
        | alert["annotations"]
        for alert in prometheus.get("alerts")["alerts"]
        if alert["state"] == "firing"
    }


def wait_for_alert(prometheus: Prometheus, name: str) -> dict[str, str]:
    alert = until(lambda: firing(prometheus).get(name), f"the alert {name}", TIMEOUT_S)
    assert not re.search("<no value>|error", alert["summary"] + alert["remedy"])
    return alert


def wait_for_silence(prometheus: Prometheus, *names: str) -> None:
    until(lambda: not firing(prometheus).keys() & set(names), f"the end of {names}", TIMEOUT_S)


def make_requests(cloud: RunningCloud, prefix: str, count: int = 5) -> None:
    with Swift(cloud) as swift:
        swift.put("private-bucket")
        for number in range(count):
            path, body = f"private-bucket/{prefix}{number}", os.urandom(500_000)
            assert swift.put(path, body) == 201
            assert swift.get(path) == body
    assert requests.get(cloud.env["OS_AUTH_URL"], timeout=60).status_code < 500


def queries_without_data(prometheus: Prometheus) -> list[str]:
    dashboard = json.loads((FILES / "grafana-dashboard.json").read_text())
    queries = [row["expr"] for panel in dashboard["panels"] for row in panel.get("targets", ())]
    assert len(queries) > 20

    def has_data(query: str) -> bool:
        for variable, value in DASHBOARD_VARIABLES.items():
            query = query.replace(variable, value)
        return any(math.isfinite(float(row["value"][1])) for row in prometheus.query(query))

    return [query for query in queries if not has_data(query)]


def test_each_rule_fires_and_stays_silent() -> None:
    promtool("check", "rules", FILES / "alerts.yml")
    promtool("test", "rules", FILES / "alerts.test.yml")


def test_alerts_fire_from_their_causes_across_a_restart(cloud: RunningCloud, monkeypatch) -> None:
    cloud.up("--devices", "4", "--tls")
    installation = Installation(cloud.data)
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", installation.config().certificate)
    with prometheus_for(cloud) as prometheus:
        make_requests(cloud, "first")
        wait_for(prometheus, 'ringstack_request_seconds_count{api="swift"}')
        make_requests(cloud, "second")
        wait_for(prometheus, 'rate(ringstack_request_seconds_count{api="identity"}[5m]) > 0')
        wait_for(prometheus, "min(ringstack_process_up) == 1")
        assert queries_without_data(prometheus) == []
        page = cloud.command("metrics", "show")
        assert promtool("check", "metrics", stdin=page) == ""
        assert not re.search('private-bucket|operation="other"', page)

        def is_external_backup_stale() -> bool:
            return bool(prometheus.query('ALERTS{location="external", alertstate="firing"}'))

        until(is_external_backup_stale, "the alert BackupStale")
        wait_for_silence(prometheus, "ProcessDown")
        # These alerts depend on the test machine, or on the first scheduled backup.
        unrelated = {"DeviceSpaceLow", "DeviceFillingUp", "ReadLatencyHigh", "BackupStale"}
        assert firing(prometheus).keys() <= unrelated

        api_pid = cloud.pid("apid")
        os.kill(api_pid, signal.SIGSTOP)
        try:
            assert wait_for_alert(prometheus, "ProcessDown")["process"] == "apid"
            assert prometheus.query("up == 1")
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.kill(api_pid, signal.SIGCONT)

        device = installation.devices / "d1"
        device.rename(device.with_name("pulled"))
        assert wait_for_alert(prometheus, "DeviceDown")["device"] == "d1"
        wait_for_alert(prometheus, "ReplicasUnavailable")
        device.with_name("pulled").rename(device)
        wait_for_silence(prometheus, "ProcessDown", "DeviceDown", "ReplicasUnavailable")

        certificate, key = installation.generated_certificate
        certificate.unlink()
        issued = dt.datetime.now(dt.UTC) - self_signed.LIFETIME + dt.timedelta(days=5)
        names = certificate_names(installation.config())
        self_signed.ensure_certificate(certificate, key, names, issued)
        wait_for_alert(prometheus, "CertificateExpiring")

        cloud.down()
        wait_for_alert(prometheus, "NodeDown")
        cloud.up()  # This also renews the certificate.
        wait_for(prometheus, "up == 1")
        wait_for_silence(prometheus, "NodeDown", "CertificateExpiring")


def test_cluster_shares_its_token_and_reports_a_ring_change(cloud: RunningCloud, tmp_path) -> None:
    primary_port = free_port("127.0.0.1")
    cloud.up(
        *("--metrics-port", str(primary_port)),
        *("--devices", "3", "--name", "alpha", "--cluster-listen", f"127.0.0.1:{free_ports()}"),
    )
    make_requests(cloud, "object", 60)
    member = join(cloud, tmp_path / "beta", "beta")
    try:
        [job] = yaml.safe_load(member.command("metrics", "config"))["scrape_configs"]
        [target] = job["static_configs"][0]["targets"]
        cloud.command("metrics", "rotate")
        with prometheus_for(cloud, "--target", target) as prometheus:
            wait_for(prometheus, "sum(up) == 2")
            assert prometheus.query(f'up{{instance="127.0.0.1:{primary_port}"}}')
            previous = {"Authorization": f"Bearer {job['authorization']['credentials']}"}
            reply = requests.get(f"http://{target}/metrics", headers=previous, timeout=60)
            assert reply.status_code == 401

            cloud.command("ring", "throttle", "1")
            cloud.command("ring", "apply", "--detach")
            wait_for(prometheus, "ringstack_rebalance_remaining_bytes > 0")
            wait_for(prometheus, 'max_over_time(ringstack_missing_replicas{node="beta"}[5m]) > 0')
            cloud.command("ring", "throttle", "0")
            wait_for(prometheus, "ringstack_rebalance_active == 0")
            wait_for(prometheus, "sum(ringstack_missing_replicas) == 0")

            member.down()
            assert wait_for_alert(prometheus, "PeerUnreachable")["node"] == "alpha"
            wait_for_alert(prometheus, "ReplicasUnavailable")
    finally:
        member.end()


def test_commands_of_the_guide(cloud: RunningCloud, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", f"{program('promtool').parent}:{os.environ['PATH']}")
    cloud.up()
    run_page("operations/monitoring.md", cloud, tmp_path, more_blocks_than=1)
