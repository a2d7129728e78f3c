"""Collection of the metrics of all daemons of this machine.

Prometheus reads the merged page through `ringstack.noded.metrics_endpoint`. The page is also stored
in the telemetry service once a minute, so that administrators have a month of history without
Prometheus. Nothing depends on that history, and samples that cannot be sent are dropped.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from urllib.parse import quote

import msgspec

from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import RingstackError, Unavailable
from core.http.client import Client
from core.installation import Installation
from core.observability import metric_catalog as catalog
from core.observability.metric_catalog import Sample
from core.observability.metrics import Exposition, Metrics
from core.rpc.service_client import ServiceLink
from core.runtime.daemon_state import DaemonState
from ringstack.services.telemetry.prometheus.scrape import Scrape, ScrapedSample, parse_exposition

log = logging.getLogger("ringstack.noded")

EVERY_S = 60.0
TIMEOUT_S = 3.0  # For all daemons together. Prometheus waits 10 seconds by default.
PATH = "/prometheus/node/"
METRICS = "metrics"  # Name of the metrics port in a daemon's state.
OWN_NAME = "noded"

Read = Callable[[int], Awaitable[str]]


async def fetch_exposition(port: int) -> str:
    """Fetch `/metrics` from a local process, raising Unavailable on failure."""
    reply = await Client(f"http://127.0.0.1:{port}").call("GET", "/metrics", timeout_s=TIMEOUT_S)
    if reply.status != 200:
        raise Unavailable("NoMetrics", f"a process returned {reply.status} for /metrics")
    return reply.body.decode("utf-8", "replace")


def daemon_states(installation: Installation) -> list[DaemonState]:
    """Return the states that the supervisors last published, or none if they are unreadable."""
    agents = installation.separate_agents()
    agent_states = daemon_states(agents) if agents and agents.supervisor_pid() else []
    try:
        raw = installation.state_file.read_bytes()
        return msgspec.json.decode(raw, type=list[DaemonState]) + agent_states
    except (OSError, *DECODE_ERRORS) as error:
        log.info("failed to read the state of the daemons: %s", error)
        return []


class NodeScraper:
    """The collector of one node's metrics, which runs in the node daemon.

    Args:
        node: The node's name.
        own_metrics: The node daemon's own metrics.
        states: Returns the states of the node's daemons.
        device_names: Returns the names of the devices that the ring assigns to the node.
        read: Fetches the page of the daemon at a loopback port.
    """

    def __init__(
        self,
        node: str,
        own_metrics: Metrics,
        states: Callable[[], Sequence[DaemonState]],
        device_names: Callable[[], Sequence[str]],
        read: Read = fetch_exposition,
    ) -> None:
        self.node = node
        self._own_metrics = own_metrics
        self._states = states
        self._device_names = device_names
        self._read = read

    async def scrape(self) -> Exposition:
        """Query all daemons concurrently. A daemon that fails or times out is reported as down."""
        own_page = self._own_metrics.exposition().text()  # First, because it reads the clock.
        states = {state.name: state for state in self._states()}
        # The supervisor publishes this daemon's state only some time after its start.
        states.setdefault(OWN_NAME, DaemonState(OWN_NAME, os.getpid(), {}, 0, ready=True))
        others = [name for name in states if name != OWN_NAME]
        fetched = await asyncio.gather(*(self._try_read(states[name]) for name in others))
        pages = {OWN_NAME: own_page, **dict(zip(others, fetched, strict=True))}
        merged = Exposition()
        for name, state in states.items():
            labels, page = {"node": self.node, "process": name}, pages[name]
            merged.merge(page or "", labels)
            merged.add(_process_samples(state, is_up=page is not None), labels)
        for device in self._device_names():
            is_up = merged.has(catalog.DEVICE_WRITABLE.sample(1, device))
            merged.add([catalog.DEVICE_UP.sample(is_up, device)], {"node": self.node})
        return merged

    async def _try_read(self, state: DaemonState) -> str | None:
        if not state.ready or METRICS not in state.ports:
            return None
        try:
            return await self._read(state.ports[METRICS])
        except RingstackError as error:
            log.debug("failed to scrape metrics from %s: %s", state.name, error)
            return None


def _process_samples(state: DaemonState, *, is_up: bool) -> Iterator[Sample]:
    yield catalog.PROCESS_UP.sample(is_up)
    yield catalog.PROCESS_RESTARTS.sample(state.restarts)
    with contextlib.suppress(OSError):
        # The fields after the command name; proc(5) numbers them from 3.
        fields = Path(f"/proc/{state.pid}/stat").read_bytes().rpartition(b") ")[2].split()
        ticks = int(fields[11]) + int(fields[12])
        yield catalog.PROCESS_CPU.sample(ticks / os.sysconf("SC_CLK_TCK"))
        yield catalog.PROCESS_MEMORY.sample(int(fields[21]) * os.sysconf("SC_PAGE_SIZE"))


def history_samples(page: Exposition) -> list[ScrapedSample]:
    """Return the samples to store in the telemetry service.

    They include `up` for each process, which Prometheus would otherwise add for its targets.
    """
    samples = list(parse_exposition(page.text()))
    return samples + [
        ScrapedSample(sample.labels | {"__name__": "up"}, sample.value)
        for sample in samples
        if sample.labels["__name__"] == catalog.PROCESS_UP.name
    ]


async def store_history_forever(env: Env, installation: Installation, scraper: NodeScraper) -> None:
    """Send the node's metrics to the telemetry service periodically, until cancelled."""
    link = ServiceLink.to_api(env, installation)
    try:
        while True:
            await asyncio.sleep(EVERY_S)
            try:
                scrape = Scrape(env.wall_us() // 1000, history_samples(await scraper.scrape()))
                reply = await link.call("POST", PATH + quote(scraper.node, safe=""), scrape)
                if reply.status >= 300:
                    log.warning("process metrics were rejected with status %d", reply.status)
            except (OSError, ValueError, RingstackError) as error:
                log.info("failed to store process metrics: %s", error)
    finally:
        link.close()
