"""Tests of the metrics endpoint: valid exposition, correct sums and bounded labels."""

from __future__ import annotations

import asyncio
import re

from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from core.http.server import Request
from core.observability.metric_catalog import DEVICE_FREE, METRICS, NETWORK_STEPS
from core.observability.metrics import BUCKETS_S, CONTENT_TYPE, Metrics
from tools import metric_reference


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
def test_requests_are_counted_in_their_buckets(requests) -> None:
    """Buckets are cumulative, the last one equals the count, and the sum is the total time."""
    metrics = Metrics()
    for api, method, status, seconds in requests:
        metrics.request(api, method, status, seconds)
    family = scrape_families(metrics).get("ringstack_request_seconds")
    samples = family.samples if family else []
    for api, method, status, _ in requests:
        labels = {"api": api, "method": method, "status": f"{status // 100}xx"}
        times = [
            seconds
            for a, m, s, seconds in requests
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


def test_samples_are_read_at_each_scrape() -> None:
    value = [1.0]
    metrics = Metrics(lambda: [DEVICE_FREE.sample(value[0], "d0"), NETWORK_STEPS.sample(5)])
    assert scrape_families(metrics)["ringstack_network_steps"].samples[0].value == 5
    value[0] = 2.0
    [sample] = scrape_families(metrics)["ringstack_device_free_bytes"].samples
    assert (sample.labels, sample.value) == ({"device": "d0"}, 2.0)


def test_unusual_methods_share_one_series() -> None:
    metrics = Metrics()
    for method in ("PROPFIND", "PURGE", "PURGE"):
        metrics.request("s3", method, 405, 0.0)
    samples = scrape_families(metrics)["ringstack_request_seconds"].samples
    counts = [(row.labels["method"], row.value) for row in samples if row.name.endswith("_count")]
    assert counts == [("other", 3)]


def test_declarations_follow_the_naming_conventions() -> None:
    for metric in METRICS.values():
        assert re.fullmatch("ringstack(_[a-z]+)+", metric.name)
        assert metric.name.endswith("_total") == (metric.kind == "counter")
        assert re.fullmatch(r"[^\\\n]{25,}\.", metric.help), metric.name


def test_reference_page_is_current() -> None:
    """If this fails, run `python -m tools.metric_reference`."""
    assert metric_reference.PAGE.read_text() == metric_reference.render()


def test_only_the_metrics_path_is_served() -> None:
    assert scrape(Metrics(), "/").status == 404
    assert scrape(Metrics(), "/metrics/").status == 404
