"""Tests of the node's merged metrics page and of its authenticated endpoint."""

from __future__ import annotations

import asyncio
import os

import pytest

from core.auth import keyring
from core.auth.metrics_token import KIND, current_token, rotated
from core.errors import Unavailable
from core.http.server import Request
from core.installation import Installation, Secrets
from core.observability import metric_catalog as catalog
from core.observability.metrics import Metrics
from core.real import RealEnv
from core.runtime.daemon_state import DaemonState
from ringstack.noded.metrics_endpoint import MetricsEndpoint
from ringstack.noded.scraping import NodeScraper, history_samples
from ringstack.noded.shared_keys import SharedKeys

DEAD, API, STORAGE = 1, 2, 3  # Ports.
NODE = 'rack "one" \\'


def state(name: str, port: int) -> DaemonState:
    return DaemonState(name, os.getpid(), {"metrics": port} if port else {}, 2, ready=bool(port))


async def exposition(port: int) -> str:
    if port == DEAD:
        raise Unavailable("NoAnswer", "the process does not respond")
    if port == STORAGE:
        writable = catalog.DEVICE_WRITABLE
        return (
            Metrics(lambda: [writable.sample(1, "d1"), writable.sample(0, "d2")])
            .exposition()
            .text()
        )
    metrics = Metrics(lambda: [catalog.DATABASE_UP.sample(1)])
    metrics.request("s3", "GET", 200, 0.02)
    return metrics.exposition().text() + "# TYPE undeclared gauge\nundeclared 1\n"


def scraper() -> NodeScraper:
    ports = {"apid": API, "proxy-0": DEAD, "proxy-1": API, "objectd-0": STORAGE, "meterd": 0}
    states = [state(name, port) for name, port in ports.items()]
    own_metrics = Metrics(lambda: [catalog.RING_EPOCH.sample(7)])
    return NodeScraper(NODE, own_metrics, lambda: states, lambda: ["d1", "d2", "d"], exposition)


def values_by(name: str, label: str) -> dict[str, float]:
    samples = history_samples(asyncio.run(scraper().scrape()))
    assert {sample.labels["node"] for sample in samples} == {NODE}
    return {row.labels[label]: row.value for row in samples if row.labels["__name__"] == name}


def test_each_sample_is_labelled_with_node_and_process() -> None:
    assert values_by("ringstack_ring_epoch", "process") == {"noded": 7}
    assert values_by("ringstack_request_seconds_count", "process") == {"apid": 1, "proxy-1": 1}
    assert values_by("ringstack_process_restarts_total", "process")["proxy-0"] == 2
    assert values_by("ringstack_process_resident_memory_bytes", "process")["apid"] > 1e6
    assert values_by("undeclared", "process") == {}


@pytest.mark.parametrize("name", ["ringstack_process_up", "up"])
def test_a_daemon_that_is_not_ready_or_does_not_respond_is_down(name: str) -> None:
    down = {process for process, value in values_by(name, "process").items() if not value}
    assert down == {"proxy-0", "meterd"}


def test_a_device_is_up_only_if_it_is_served_and_writable() -> None:
    assert values_by("ringstack_device_up", "device") == {"d1": 1, "d2": 0, "d": 0}


def test_each_family_has_one_header() -> None:
    text = asyncio.run(scraper().scrape()).text()
    assert text.count("# TYPE ringstack_request_seconds ") == 1


def node_with_secrets(data) -> Installation:
    data.mkdir()
    installation = Installation(data)
    installation._write("secrets.json", Secrets(b"c" * 32, b"t" * 32, "a", "s", "u", "k", "p"))
    return installation


def status_of(installation: Installation, authorization: str, target: str = "GET /metrics") -> int:
    method, path = target.split()
    request = Request(method, path, "", {b"authorization": authorization.encode()})
    return asyncio.run(MetricsEndpoint(installation, scraper().scrape).handle(request)).status


def test_only_the_bearer_token_grants_access(tmp_path) -> None:
    node = node_with_secrets(tmp_path / "node")
    token = current_token(node)
    assert status_of(node, f"Bearer {token}") == 200
    for rejected in ("", "Bearer", token, f"Basic {token}", f"Bearer {token[:-1]}", "Bearer é"):
        assert status_of(node, rejected) == 401
    assert status_of(node, f"Bearer {token}", "GET /") == 404
    assert status_of(node, f"Bearer {token}", "POST /metrics") == 405


def test_a_rotation_reaches_other_nodes_and_ends_the_previous_token(tmp_path) -> None:
    primary, member = (node_with_secrets(tmp_path / name) for name in ("primary", "member"))
    for _ in range(2):
        previous = current_token(primary)
        assert status_of(member, f"Bearer {previous}") == 200
        keyring.update(primary.data / "keys" / KIND, lambda keys: rotated(keys, RealEnv()))
        SharedKeys(primary).merge(SharedKeys(member).read(), is_primary=True)
        SharedKeys(member).merge(SharedKeys(primary).read(), is_primary=False)
        for node in (primary, member):
            assert status_of(node, f"Bearer {previous}") == 401
            assert status_of(node, f"Bearer {current_token(primary)}") == 200
