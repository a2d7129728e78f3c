"""Differential PromQL tests against Debian's Prometheus, with identical data."""

from __future__ import annotations

import json
import math
import random
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import numpy as np
import pytest

from ringstack.services.telemetry.promql import binary_operators, range_functions
from tests.support import load_clock
from tests.support.remote_write import encode_series
from tests.support.servers import prometheus
from tests.support.services.telemetry_harness import TelemetryHarness

pytestmark = pytest.mark.slow
START_S = 1_767_225_600  # 2026-01-01
END_S = START_S + 3600
HEADERS = {
    "Content-Type": "application/x-protobuf",
    "Content-Encoding": "snappy",
    "X-Prometheus-Remote-Write-Version": "0.1.0",
}


def sample_series() -> list[tuple[dict[str, str], list[tuple[int, float]]]]:
    """Return counters with resets, gauges with gaps, and a histogram.

    Samples are about 15 seconds apart, with jitter.
    """
    rng, all_series = random.Random(1), []

    def series(
        name: str, labels: dict[str, str], values: Iterator[float], *, holes: float = 0
    ) -> None:
        samples = [
            (START_S * 1000 + number * 15_000 + rng.randrange(300), value)
            for number, value in zip(range(240), values, strict=False)
            if rng.random() >= holes
        ]
        all_series.append(({"__name__": name, **labels}, samples))

    def counter(step: float) -> Iterator[float]:
        value = 0.0
        while True:
            value = 0.0 if rng.random() < 0.01 else value + rng.random() * step
            yield value

    def gauge(level: float) -> Iterator[float]:
        while True:
            yield level + rng.gauss(0, 3)

    for job in ("api", "web"):
        for instance in ("a", "b", "c"):
            labels = {"job": job, "instance": instance}
            for code in ("200", "404", "500"):
                series("http_requests_total", labels | {"code": code}, counter(10))
            series("memory_bytes", labels, gauge(1000), holes=0.1)
            series("temperature", labels, gauge(0), holes=0.4)
        total = counter(5)
        rows = [next(total) for _ in range(240)]
        for share, bound in ((0.2, "0.1"), (0.5, "0.5"), (0.9, "1"), (1.0, "+Inf")):
            buckets = (value * share for value in rows)
            series("latency_seconds_bucket", {"job": job, "le": bound}, buckets)
    series("job_info", {"job": "api", "team": "red"}, iter([1.0] * 240))
    series("job_info", {"job": "web", "team": "blue"}, iter([1.0] * 240))
    return all_series


QUERIES = """
http_requests_total
http_requests_total{code=~"5..|404", job!="web"}
{__name__=~"mem.*", instance!~"a|b"}
rate(http_requests_total[5m])
irate(http_requests_total[2m])
increase(http_requests_total{code="200"}[10m])
sum(rate(http_requests_total[5m]))
sum by (job) (rate(http_requests_total[5m]))
sum without (instance, code) (rate(http_requests_total[5m]))
sum by (job) (rate(http_requests_total{code="500"}[5m])) / \
sum by (job) (rate(http_requests_total[5m]))
rate(http_requests_total{code="500"}[5m]) / \
ignoring (code) group_left sum without (code) (rate(http_requests_total[5m]))
memory_bytes * on (job) group_left (team) job_info
job_info * on (job) group_right (team) memory_bytes
memory_bytes / on (job, instance) temperature
avg(memory_bytes)
min by (job) (memory_bytes)
max by (instance) (memory_bytes)
count(memory_bytes > 1000)
count by (job) (temperature)
stddev(memory_bytes)
stdvar by (job) (memory_bytes)
group by (job) (memory_bytes)
topk(2, memory_bytes)
bottomk by (job) (1, memory_bytes)
quantile(0.9, memory_bytes)
quantile by (job) (0.5, temperature)
count_values("value", round(temperature))
avg_over_time(memory_bytes[10m])
min_over_time(memory_bytes[10m])
max_over_time(temperature[7m])
sum_over_time(temperature[7m])
count_over_time(temperature[7m])
last_over_time(temperature[3m])
present_over_time(temperature[1m])
stddev_over_time(memory_bytes[10m])
stdvar_over_time(memory_bytes[10m])
quantile_over_time(0.95, memory_bytes[10m])
delta(temperature[5m])
idelta(temperature[5m])
deriv(memory_bytes[10m])
predict_linear(memory_bytes[10m], 3600)
holt_winters(memory_bytes[10m], 0.5, 0.5)
changes(temperature[5m])
resets(http_requests_total[30m])
histogram_quantile(0.9, sum by (job, le) (rate(latency_seconds_bucket[5m])))
histogram_quantile(0.5, latency_seconds_bucket)
histogram_quantile(0.99, sum by (le) (increase(latency_seconds_bucket[10m])))
memory_bytes offset 10m
memory_bytes - memory_bytes offset 5m
memory_bytes @ 1767227400
rate(http_requests_total[5m] @ end())
max_over_time(rate(http_requests_total{code="200"}[2m])[20m:1m])
avg_over_time(sum by (job) (memory_bytes)[10m:30s] offset 2m)
min_over_time((memory_bytes > 1000)[15m:])
absent(nothing{job="x"})
absent(memory_bytes)
absent_over_time(nothing[5m])
temperature > 0
temperature > bool 0
0 < temperature
temperature == temperature
memory_bytes > on (job, instance) (temperature * 400)
memory_bytes and temperature > 0
memory_bytes and on (job) job_info{team="red"}
memory_bytes unless on (instance) temperature > 0
temperature > 2 or temperature < -2
memory_bytes or on (job) job_info
abs(temperature)
ceil(temperature)
floor(temperature)
round(temperature, 0.5)
sqrt(abs(temperature))
exp(temperature)
ln(memory_bytes)
log2(memory_bytes)
log10(memory_bytes)
sgn(temperature)
clamp(temperature, -1, 1)
clamp_min(temperature, 0)
clamp_max(temperature, 0)
sin(temperature)
deg(temperature)
-temperature
temperature % 2
temperature ^ 2
2 ^ 3 % 5
memory_bytes atan2 temperature
1 / 0
vector(1)
scalar(sum(memory_bytes))
time()
time() - timestamp(memory_bytes)
timestamp(temperature * 1)
hour()
minute(vector(time()))
day_of_week() + day_of_month() + days_in_month() + month() + year() + day_of_year()
label_replace(memory_bytes, "host", "$1.example", "instance", "(.*)")
label_join(memory_bytes, "both", "-", "job", "instance")
sort(memory_bytes)
sort_desc(memory_bytes)
pi()
sum(memory_bytes) by (job) > 2990 < 3010
sum(rate(http_requests_total[1m])) by (job) or vector(0)
memory_bytes / 0
http_requests_total + memory_bytes
memory_bytes + on (job) memory_bytes
sum(
nonsense(memory_bytes)
rate(memory_bytes)
memory_bytes[5m]
""".strip().splitlines()


class ReferencePrometheus:
    """A reference Prometheus server with temporary storage."""

    def __init__(self, directory: Path) -> None:
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            self.address = f"127.0.0.1:{free.getsockname()[1]}"
        config = directory / "prometheus.yml"
        config.write_text("global: {}\n")
        self._log = (directory / "log").open("wb")
        command = (
            *(prometheus.program("prometheus"), f"--config.file={config}"),
            f"--storage.tsdb.path={directory / 'data'}",
            *(f"--web.listen-address={self.address}", "--web.enable-remote-write-receiver"),
            "--storage.tsdb.retention.time=100y",
        )
        self._process = subprocess.Popen(command, stdout=self._log, stderr=self._log)

    def request(
        self, path: str, body: bytes | None = None, headers: Any = None
    ) -> tuple[int, bytes]:
        request = urllib.request.Request(f"http://{self.address}{path}", body, headers or {})
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    def wait(self) -> None:
        """Wait until the server is ready."""
        deadline = load_clock.now_s() + 60
        while True:
            try:
                if self.request("/-/ready")[0] == 200:
                    return
            except OSError:
                pass
            assert load_clock.now_s() < deadline
            time.sleep(0.05)

    def end(self) -> None:
        self._process.terminate()
        self._process.wait()
        self._log.close()


@pytest.fixture(scope="module")
def judge(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReferencePrometheus]:
    server = ReferencePrometheus(tmp_path_factory.mktemp("prometheus"))
    server.wait()
    assert server.request("/api/v1/write", encode_series(sample_series()), HEADERS)[0] == 204
    yield server
    server.end()


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TelemetryHarness]:
    harness = TelemetryHarness(tmp_path_factory.mktemp("meters"))
    response = harness.call(
        "POST",
        "/api/v1/write",
        raw=encode_series(sample_series()),
        prefix="/prometheus",
        content_type="application/x-protobuf",
    )
    assert response.status == 204, response
    yield harness
    harness.close()


@pytest.fixture
def _reference_rules(judge: ReferencePrometheus, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the two rules of Prometheus 2.42 that differ if the reference is 2.53 or later."""
    version = json.loads(judge.request("/api/v1/status/buildinfo")[1])["data"]["version"]
    if tuple(map(int, version.split(".")[:2])) < (2, 53):
        return

    def start_margin(to_start: Any, to_zero: Any, mean_interval: Any) -> Any:
        return np.fmin(range_functions._margin(to_start, mean_interval), to_zero)

    monkeypatch.setattr(range_functions, "_start_margin", start_margin)
    monkeypatch.setattr(binary_operators, "KEEPS_NAME", frozenset())


def approximately_equal(actual: Any, expected: Any) -> bool:
    """Return True if two results are equal within floating-point tolerance."""
    if isinstance(expected, dict):
        return actual.keys() == expected.keys() and all(
            approximately_equal(actual[key], expected[key]) for key in expected
        )
    if isinstance(expected, list):
        return len(actual) == len(expected) and all(map(approximately_equal, actual, expected))
    if actual == expected:
        return True
    try:
        return math.isclose(float(actual), float(expected), rel_tol=1e-9, abs_tol=1e-9)
    except ValueError:
        return False


def sort_series(data: Any, query: str) -> Any:
    """Sort the series of a result, unless the query defines their order."""
    if isinstance(data["result"], list) and data["resultType"] != "scalar" and "sort" not in query:
        data["result"].sort(key=lambda series: sorted(series["metric"].items()))
    return data


@pytest.mark.usefixtures("_reference_rules")
@pytest.mark.parametrize("query", QUERIES)
def test_query_result_matches_prometheus(
    judge: ReferencePrometheus, harness: TelemetryHarness, query: str
) -> None:
    instant_query = {"query": query, "time": START_S + 2000.5}
    range_query = {"query": query, "start": START_S - 100, "end": END_S + 400, "step": "47"}
    for path, parameters in (
        ("/api/v1/query", instant_query),
        ("/api/v1/query_range", range_query),
    ):
        target = f"{path}?{urlencode(parameters)}"
        status, raw = judge.request(target)
        expected, reply = json.loads(raw), harness.call("GET", target, prefix="/prometheus")
        assert reply.status == status, (expected, reply)
        if status != 200:
            assert reply.body["errorType"] == expected["errorType"]
            continue
        actual = sort_series(reply.body["data"], query)
        assert approximately_equal(actual, sort_series(expected["data"], query)), (
            actual,
            expected["data"],
        )
