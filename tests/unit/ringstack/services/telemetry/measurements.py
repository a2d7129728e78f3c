"""Sample resources, hosts and series for telemetry tests."""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlencode

from tests.support.remote_write import encode_series
from tests.support.services.identity_harness import Reply
from tests.support.services.telemetry_harness import TelemetryHarness

RESOURCE = "662e46f3-8c06-430c-8a9c-adcaedd1272c"
OTHER_RESOURCE = "662e46f3-8c06-430c-8a9c-adcaedd1272d"


def create_measured_resource(
    harness: TelemetryHarness, resource: str, values: Sequence[float]
) -> str:
    """Create a resource with one value per minute until now, and return its metric ID."""
    harness.metric("DELETE", f"/v1/resource/generic/{resource}")
    resource_body = {"id": resource, "metrics": {"load": {"archive_policy_name": "load"}}}
    reply = harness.metric("POST", "/v1/resource/generic", resource_body)
    assert reply.status == 201, reply
    metric_id = str(reply.body["metrics"]["load"])
    now = dt.datetime.fromtimestamp(harness.env.wall_us() / 1e6, dt.UTC)
    measures = [
        {"timestamp": (now - dt.timedelta(minutes=ago)).isoformat(), "value": value}
        for ago, value in enumerate(reversed(values))
    ]
    assert harness.metric("POST", f"/v1/metric/{metric_id}/measures", measures).status == 202
    return metric_id


def host_of(harness: TelemetryHarness, server_id: str) -> str:
    """Return the host that a server runs on."""
    return str(harness.show(server_id)["OS-EXT-SRV-ATTR:host"])


def remote_write_samples(
    harness: TelemetryHarness, labels: dict[str, str], *values: float, who: str = "demo"
) -> Reply:
    """Write one sample per minute, with the last value at the current time."""
    now_ms = harness.meterd.now_us() // 1000
    first = now_ms - 60_000 * (len(values) - 1)
    samples = [(first + 60_000 * number, value) for number, value in enumerate(values)]
    return harness.call(
        "POST",
        "/api/v1/write",
        raw=encode_series([(labels, samples)]),
        prefix="/prometheus",
        who=who,
    )


def get_prometheus(harness: TelemetryHarness, path: str, who: str = "demo", **params: Any) -> Any:
    """Return the `data` of a response, or its status and error message."""
    reply = harness.call(
        "GET", f"/api/v1/{path}?{urlencode(params)}", prefix="/prometheus", who=who
    )
    return reply.body["data"] if reply.status == 200 else (reply.status, reply.body["error"])
