"""While one project sends an API's largest requests, another project is served promptly.

The limits apply to `load_clock`, which discounts a busy machine. With `-s`, each test also prints
the elapsed times, which are the real latencies on an idle machine.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import psutil
import pytest

from ringstack.apid.services import SERVICES
from tests.support import load_clock
from tests.support.databases import DEFAULT_BACKENDS
from tests.support.largest_requests import OBJECT_STORE, ROWS, Row
from tests.support.running_cloud import RunningCloud
from tests.support.tenant_client import Send, Tenant

READ_S_MAX, WRITE_S_MAX = 0.5, 2.0
PROBE_EVERY_S = 0.05
COPIES = 6
THROTTLED = {400, 403, 429, 503}  # The statuses with which the APIs limit a project's requests.
SLOW_STEP = re.compile(r"blocked the event loop for ([0-9.]+) s")


class Harness(NamedTuple):
    """A cloud, and the prepared requests of the project that measures its latency."""

    admin: Tenant
    reads: list[Send]
    writes: list[Send]
    daemons: list[psutil.Process]

    def cpu_s(self) -> float:
        """Return the CPU time of the processes that serve clients."""
        return sum(sum(daemon.cpu_times()[:2]) for daemon in self.daemons)

    def slow_steps_s(self) -> list[float]:
        """Return the CPU times of the steps that the API process has logged as slow."""
        text = (self.admin.cloud.data / "logs" / "apid.log").read_text()
        return [float(seconds) for seconds in SLOW_STEP.findall(text)]


class Latency(NamedTuple):
    """The longest wait by `load_clock`, in elapsed time, and in the daemons' CPU time."""

    adjusted_s: float = 0.0
    elapsed_s: float = 0.0
    cpu_s: float = 0.0


@pytest.fixture(scope="module", params=DEFAULT_BACKENDS)
def harness(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Harness]:
    cloud = RunningCloud(tmp_path_factory.mktemp("cloud") / "data")
    if request.param == "sqlite":
        cloud.up()
    else:
        cloud.up("--database", request.getfixturevalue("postgres").new_database())
    try:
        admin = Tenant.administrator(cloud)
        victim = admin.new_tenant()
        victim.call("PUT", f"{victim.account}/c")
        network = victim.call("POST", "/network/v2.0/networks", {"network": {}})["network"]
        messages = "/messaging/v2/queues/q/messages"
        writes = [
            victim.prepare(
                "PUT", f"/network/v2.0/networks/{network['id']}", {"network": {"name": "n"}}
            ),
            victim.prepare("PUT", f"{victim.account}/c/o", b"x"),
            victim.prepare("POST", messages, {"messages": [{"body": 1, "ttl": 60}]}),
        ]
        reads = [
            victim.prepare("GET", "/network/v2.0/networks"),
            victim.prepare("GET", f"{victim.account}/c/o"),
            victim.prepare("GET", "/messaging/v2/queues/q"),
            victim.prepare("GET", "/prometheus/api/v1/query?query=up"),
        ]
        assert all(probe() < 300 for probe in writes + reads), victim.last_reply
        serving = [
            row for row in cloud.processes() if re.match("apid|proxy|queued|meterd", row["name"])
        ]
        yield Harness(admin, reads, writes, [psutil.Process(row["pid"]) for row in serving])
    finally:
        cloud.end()


def measure(harness: Harness, probes: list[Send], is_over: threading.Event) -> Latency:
    """Repeat the probes until `is_over` is set, and return the longest waits."""
    clocks, worst = (load_clock.now_s, time.monotonic, harness.cpu_s), Latency()
    while True:
        for probe in probes:
            starts_s = [clock() for clock in clocks]
            assert probe() < 300
            waits_s = [clock() - start_s for clock, start_s in zip(clocks, starts_s, strict=True)]
            worst = Latency(*map(max, worst, waits_s))
        if is_over.wait(PROBE_EVERY_S):
            return worst


def run_beside_probes(harness: Harness, label: str, request: Send, copies: int) -> set[int]:
    """Send concurrent copies of a request, check the probes' latency, and return the statuses."""
    is_over, earlier_steps, start_cpu_s = (
        threading.Event(),
        len(harness.slow_steps_s()),
        harness.cpu_s(),
    )
    with ThreadPoolExecutor(copies + 2) as pool:
        probing = [
            pool.submit(measure, harness, each, is_over) for each in (harness.reads, harness.writes)
        ]
        try:
            statuses = set(pool.map(lambda _: request(), range(copies)))
        finally:
            is_over.set()
    read, write = (future.result() for future in probing)
    step_s = max(harness.slow_steps_s()[earlier_steps:], default=0.0)
    report = (
        f"{label} x{copies}: {sorted(statuses)}, CPU {harness.cpu_s() - start_cpu_s:.1f} s, "
        f"step {step_s:.2f} s, read {read.elapsed_s:.2f} s (CPU {read.cpu_s:.2f}), "
        f"write {write.elapsed_s:.2f} s (CPU {write.cpu_s:.2f})"
    )
    print(f"\n{report}", end="", flush=True)
    assert max(step_s, read.adjusted_s) < READ_S_MAX, report
    assert write.adjusted_s < WRITE_S_MAX, report
    return statuses


def test_every_service_has_a_row() -> None:
    assert {row.service for row in ROWS} == {entry.name for entry in SERVICES} | {OBJECT_STORE}


@pytest.mark.long
@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row.service}-{row.prepare.__name__}")
def test_largest_request_does_not_delay_another_project(harness: Harness, row: Row) -> None:
    tenant = harness.admin.new_tenant()
    request, label = row.prepare(tenant), row.prepare.__name__
    statuses = run_beside_probes(harness, label, request, 1)
    assert statuses <= set(row.statuses), tenant.last_reply
    statuses = run_beside_probes(harness, label, request, COPIES)
    assert statuses <= {*row.statuses, *THROTTLED, 409}, tenant.last_reply
