"""Tests of the metrics endpoint: valid exposition, correct sums and bounded labels."""

from __future__ import annotations

import asyncio

from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from core.http.server import Request
from core.observability.metrics import BUCKETS_S, CONTENT_TYPE, Metrics


def scrape(metrics: Metrics, path: str = "/metrics"):
    request = Request("GET", path, "", {})
    return asyncio.run(metrics.handle(request))


def scrape_families(metrics: Metrics) -> dict:
    response = scrape(metrics)
    assert response.status == 200
    assert ("Content-Type", CONTENT_TYPE) in response.headers
    return {f.name: f for f in text_string_to_metric_families(response.body.decode())}


requests = st.lists(
    st.tuples(
        st.sampled_from(["s3", "swift"]),
        st.sampled_from(["GET", "PUT"]),
        st.sampled_from([200, 204, 404, 503]),
        st.floats(0, 20),
    ),
    max_size=30,
)


@given(requests)
def test_requests_are_counted_in_their_buckets(made) -> None:
    """Buckets are cumulative, the last one equals the count, and the sum is the total time."""
    metrics = Metrics()
    for api, method, status, seconds in made:
        metrics.request(api, method, status, seconds)
    family = scrape_families(metrics).get("ringstack_request_seconds")
    samples = family.samples if family else []
    for api, method, status, _ in made:
        labels = {"api": api, "method": method, "status": f"{status // 100}xx"}
        times = [
            seconds
            for a, m, s, seconds in made
            if {"api": a, "method": m, "status": f"{s // 100}xx"} == labels
        ]
        matching = [s for s in samples if labels.items() <= s.labels.items()]
        buckets = {s.labels["le"]: s.value for s in matching if s.name.endswith("_bucket")}
        assert len(buckets) == len(BUCKETS_S) + 1
        for bound in BUCKETS_S:
            assert buckets[repr(bound)] == sum(seconds <= bound for seconds in times)
        assert buckets["+Inf"] == len(times)
        [total] = [s.value for s in matching if s.name.endswith("_sum")]
        assert abs(total - sum(times)) < 1e-6


def test_counters_and_gauges_are_exported_by_name() -> None:
    """Gauges are read at each scrape, so they are never stale."""
    value = [1.0]
    metrics = Metrics(lambda: {"device_0_free_bytes": value[0]})
    metrics.count("reads")
    metrics.count("reads", 4)
    assert scrape_families(metrics)["ringstack_reads"].samples[0].value == 5
    value[0] = 2.0
    assert scrape_families(metrics)["ringstack_device_0_free_bytes"].samples[0].value == 2.0


def test_only_the_metrics_path_is_served() -> None:
    assert scrape(Metrics(), "/").status == 404
    assert scrape(Metrics(), "/metrics/").status == 404
