"""Tests for scraping the metrics of a node's processes."""

from __future__ import annotations

import asyncio

from core.errors import Unavailable
from core.http.server import Request
from core.observability.metrics import Metrics
from core.runtime.daemon_state import DaemonState
from noded.scraping import scrape_processes


def state(name: str, port: int) -> DaemonState:
    return DaemonState(name, 1, {"metrics": port} if port else {}, 2, ready=True)


async def exposition(port: int) -> str:
    """Return a metrics page, or raise Unavailable for port 1."""
    if port == 1:
        raise Unavailable("NoAnswer", "nobody is there")
    metrics = Metrics(lambda: {"devices": 4.0})
    metrics.request("s3", "GET", 200, 0.02)
    response = await metrics.handle(Request("GET", "/metrics", "", {}))
    assert isinstance(response.body, bytes)
    return response.body.decode()


def test_each_sample_is_labelled_with_node_and_process() -> None:
    states = [state("apid", 2), state("proxy-0", 1), state("supervisor", 0)]
    samples = asyncio.run(scrape_processes(states, "one", exposition))
    values = {(row.labels["__name__"], row.labels["process"]): row.value for row in samples}
    assert values["ringstack_devices", "apid"] == 4
    assert values["ringstack_request_seconds_count", "apid"] == 1
    assert [values["up", name] for name in ("apid", "proxy-0", "supervisor")] == [1, 0, 1]
    assert values["ringstack_process_restarts_total", "proxy-0"] == 2
    assert {row.labels["node"] for row in samples} == {"one"}
