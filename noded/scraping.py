"""Scraping of this machine's `/metrics` endpoints into the cloud's own metrics.

The scrape runs once a minute, so that a month of history is available for diagnosis. Only
administrators can see it. Nothing depends on it, and samples that cannot be sent are dropped.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from urllib.parse import quote

import msgspec

from core.env import Env
from core.errors import RingstackError, Unavailable
from core.http.client import Client
from core.installation import Installation
from core.rpc.service_client import ServiceLink
from core.runtime.daemon_state import DaemonState
from meterd.prometheus.scrape import Scrape, ScrapedSample, parse_exposition

log = logging.getLogger("ringstack.noded")

EVERY_S = 60.0
TIMEOUT_S = 5.0
PATH = "/prometheus/node/"
METRICS = "metrics"  # Name of the metrics port in a daemon's state.

Read = Callable[[int], Awaitable[str]]


async def fetch_exposition(port: int) -> str:
    """Fetch `/metrics` from a local process, raising Unavailable on failure."""
    reply = await Client(f"http://127.0.0.1:{port}").call("GET", "/metrics", timeout_s=TIMEOUT_S)
    if reply.status != 200:
        raise Unavailable("NoMetrics", f"a process returned {reply.status} for /metrics")
    return reply.body.decode("utf-8", "replace")


async def scrape_processes(
    states: Iterable[DaemonState], node: str, read: Read
) -> list[ScrapedSample]:
    """Return the samples of all processes, plus each one's `up` and restart count."""
    samples: list[ScrapedSample] = []
    for state in states:
        labels = {"node": node, "process": state.name}
        up = float(state.ready)
        if METRICS in state.ports:
            try:
                samples += parse_exposition(await read(state.ports[METRICS]), labels)
            except (RingstackError, ValueError) as error:
                log.info("failed to scrape metrics from %s: %s", state.name, error)
                up = 0.0
        samples.append(ScrapedSample({"__name__": "up", **labels}, up))
        restarts = {"__name__": "ringstack_process_restarts_total", **labels}
        samples.append(ScrapedSample(restarts, float(state.restarts)))
    return samples


async def scrape_forever(env: Env, installation: Installation) -> None:
    """Scrape the processes and send their samples periodically, until cancelled."""
    node = installation.config().node
    link = ServiceLink.to_api(env, installation)
    try:
        while True:
            await asyncio.sleep(EVERY_S)
            try:
                raw = installation.state_file.read_bytes()
                states = msgspec.json.decode(raw, type=list[DaemonState])
                scrape = Scrape(
                    env.wall_us() // 1000, await scrape_processes(states, node, fetch_exposition)
                )
                reply = await link.call("POST", PATH + quote(node, safe=""), scrape)
                if reply.status >= 300:
                    log.warning("process metrics were rejected with status %d", reply.status)
            except (OSError, msgspec.MsgspecError, RingstackError) as error:
                log.info("failed to store process metrics: %s", error)
    finally:
        link.close()
