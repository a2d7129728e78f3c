"""Tests of the choice of the metrics port, and of the Prometheus scrape configuration."""

from __future__ import annotations

import msgspec
import pytest

from core.auth.metrics_token import current_token
from core.errors import Conflict, Refused
from core.installation import Config, Installation, Secrets
from core.settings.metrics import MetricsSettings
from ringstack.cli.cloud.metrics import scrape_job
from ringstack.machine import metrics_port
from ringstack.machine.listener import listener_at
from ringstack.machine.metrics_port import check_metrics_address, open_metrics_listener
from ringstack.machine.ports import free_port

HOST = "127.0.0.1"


def cloud_in(data, **settings) -> Installation:
    data.mkdir(exist_ok=True)
    installation = Installation(data)
    config = Config("id", HOST, 8080, 5000, "region", (), 1, "node")
    secrets = Secrets(b"c" * 32, b"t" * 32, "a", "s", "u", "k", "p")
    installation.write(msgspec.structs.replace(config, **settings), secrets)
    return installation


def port_at_start(installation: Installation) -> int:
    with open_metrics_listener(installation) as listener:
        return listener.getsockname()[1]


@pytest.fixture
def default_port(monkeypatch) -> int:
    """Replace the default port, which a real cloud on this machine may use."""
    monkeypatch.setattr(metrics_port, "DEFAULT_PORT", free_port(HOST))
    return metrics_port.DEFAULT_PORT


def test_only_a_cloud_on_the_default_ports_takes_the_default(tmp_path, default_port) -> None:
    other = cloud_in(tmp_path / "other", object_port=8081)
    assert port_at_start(other) == port_at_start(other) != default_port
    assert port_at_start(cloud_in(tmp_path / "main")) == default_port


def test_a_taken_default_is_replaced_permanently(tmp_path, default_port) -> None:
    cloud = cloud_in(tmp_path)
    with listener_at(HOST, default_port):
        chosen = port_at_start(cloud)
    assert port_at_start(cloud) == chosen != default_port


def test_a_taken_stored_port_is_replaced_for_one_run(tmp_path) -> None:
    cloud = cloud_in(tmp_path, api_port=5001)
    chosen = port_at_start(cloud)
    with listener_at(HOST, chosen):
        check_metrics_address(cloud.config())
        assert port_at_start(cloud) != chosen
    assert port_at_start(cloud) == chosen


def test_an_unusable_configured_address_is_an_error(tmp_path) -> None:
    with listener_at(HOST, 0) as taken:
        unusable = [
            MetricsSettings(port=taken.getsockname()[1]),
            MetricsSettings(port=8080),
            MetricsSettings(listen="203.0.113.9"),
        ]
        for settings in unusable:
            with pytest.raises(Conflict, match=r"metrics\.port"):
                check_metrics_address(cloud_in(tmp_path, metrics=settings).config())


def test_the_scrape_job_has_the_token_or_its_file(tmp_path) -> None:
    cloud = cloud_in(tmp_path, metrics=MetricsSettings(port=9000, listen="::1"))
    job = scrape_job(cloud, ["node2:9480"], None, None)
    assert job["authorization"] == {"credentials": current_token(cloud)}
    assert job["static_configs"] == [{"targets": ["[::1]:9000", "node2:9480"]}]
    assert current_token(cloud) not in str(scrape_job(cloud, [], "/etc/token", None))
    with pytest.raises(Refused):
        scrape_job(cloud, [], None, "/etc/ca.pem")
