"""What a node's processes tell of themselves."""

from __future__ import annotations

import asyncio

from core.errors import Unavailable
from core.http.server import Request
from core.observability.metrics import Metrics
from core.runtime.daemon_state import DaemonState
from noded.scraping import scraped


def state(name: str, port: int) -> DaemonState:
    return DaemonState(name, 1, {"metrics": port} if port else {}, 2, ready=True)


async def exposition(port: int) -> str:
    """One process answers, the other does not."""
    if port == 1:
        raise Unavailable("NoAnswer", "nobody is there")
    metrics = Metrics(lambda: {"devices": 4.0})
    metrics.request("s3", "GET", 200, 0.02)
    answer = await metrics.handle(Request("GET", "/metrics", "", {}))
    assert isinstance(answer.body, bytes)
    return answer.body.decode()


def test_each_value_names_its_node_and_process() -> None:
    states = [state("apid", 2), state("proxy-0", 1), state("supervisor", 0)]
    found = asyncio.run(scraped(states, "one", exposition))
    told = {(row.labels["__name__"], row.labels["process"]): row.value for row in found}
    assert told["ringstack_devices", "apid"] == 4
    assert told["ringstack_request_seconds_count", "apid"] == 1
    assert [told["up", name] for name in ("apid", "proxy-0", "supervisor")] == [1, 0, 1]
    assert told["ringstack_process_restarts_total", "proxy-0"] == 2
    assert {row.labels["node"] for row in found} == {"one"}
