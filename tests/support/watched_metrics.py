"""A spy on the Metric and Prometheus APIs that serves test-defined measures."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, cast
from urllib.parse import parse_qsl

from core.errors import RingstackError
from core.http.message import Request, Response
from core.rpc.service_server import CALLER
from core.sql import rows
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.contract import Incoming
from tests.support.services.alarm_definitions import METRIC
from tests.support.services.telemetry_harness import TelemetryHarness

POLICY = {"archive_policy_name": "medium"}
MINUTE_NS = 60 * 10**9


class WatchedMetrics:
    """A spy that records alarm queries and serves `values` for `METRIC` and added metrics.

    The values cover the latest minutes, oldest first.

    If `failure` is set, the meter daemon raises it. `meanwhile` runs before each response.
    """

    def __init__(self, harness: TelemetryHarness) -> None:
        self.values: Sequence[float] = ()
        self.failure: RingstackError | None = None
        self.meanwhile: Callable[[], Awaitable[None]] | None = None
        self.requests: list[tuple[str, dict[str, str], Any, str]] = []
        self._harness = harness
        self._resources: list[str] = []
        self._ids = [METRIC]
        harness.run(self._rename(harness.metric("POST", "/v1/metric", POLICY).body["id"]))
        self._apps = cast("dict[str, object]", harness.service.apps._apps)
        self._apps["/metric"] = self._apps["/prometheus"] = self
        self._read = harness.points.read
        harness.points.read = self._read_or_fail  # type: ignore[method-assign]

    async def _rename(self, name: str) -> None:
        async with self._harness.database.write() as db:
            await rows.update(db, tables.metric, name, {"id": METRIC})

    def add_metric(self, caller: str = "demo") -> str:
        """Create another metric and return its ID."""
        self._ids.append(self._harness.metric("POST", "/v1/metric", POLICY, who=caller).body["id"])
        return self._ids[-1]

    def add_server(self, name: str, group: str = "") -> None:
        """Create a server resource with the metric `cpu`."""
        fields = dict.fromkeys(("flavor_id", "flavor_name", "host", "display_name"), "x")
        fields |= {"id": name, "server_group": group}
        reply = self._harness.metric(
            "POST", "/v1/resource/instance", fields | {"metrics": {"cpu": POLICY}}
        )
        assert reply.status == 201, reply
        self._resources.append(reply.body["id"])
        self._ids.append(reply.body["metrics"]["cpu"])

    async def handle(self, request: Request) -> Response:
        """Record an alarm's request, write the test values and forward the request."""
        data = await request.body.read_all(1 << 20)
        query, project_id = dict(parse_qsl(request.query)), request.context[CALLER].project_id
        self.requests.append((request.path, query, json.loads(data or b"null"), project_id))
        if self.meanwhile is not None:
            await self.meanwhile()
        await self._write()
        forwarded = Request(request.method, request.path, request.query, request.headers)
        forwarded.context |= request.context
        forwarded.body.length = len(data)
        forwarded.body.feed(data)
        forwarded.body.finish()
        return await self._harness.apps["/" + request.path.split("/")[1]].handle(forwarded)

    async def _write(self) -> None:
        service = self._harness.meterd
        last_ns = service.now_us() * 1000 - 10**9
        times = [last_ns - ago * MINUTE_NS for ago in reversed(range(len(self.values)))]
        await service.measures.delete(self._ids)
        points = Incoming(times, list(map(float, self.values)), 86_400)
        await service.measures.write(dict.fromkeys(self._ids, points) if times else {})

    async def _read_or_fail(self, *arguments: Any, **options: Any) -> Any:
        if self.failure is not None:
            raise self.failure
        return await self._read(*arguments, **options)

    def close(self) -> None:
        """Restore the harness and delete the added metrics and resources."""
        harness = self._harness
        del harness.points.read
        self._apps |= {prefix: harness.apps[prefix] for prefix in ("/metric", "/prometheus")}
        for name in self._ids:
            harness.metric("DELETE", f"/v1/metric/{name}", who="admin")
        for name in self._resources:
            harness.metric("DELETE", f"/v1/resource/generic/{name}")
