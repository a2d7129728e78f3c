"""In-memory counters and histograms, exposed in the Prometheus text format.

Counting is a dict update, which is negligible on the data path, and text is generated only during a
scrape. Names and label values come from small fixed sets, never from users, so they need no
escaping.

The Prometheus client library would cost 3 MB in each of ten processes. It is used only to parse
this output, in the node daemon and in tests.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import accumulate

from core.http.server import Request, Response

_STATUS_CLASSES = tuple(f"{digit}xx" for digit in range(10))
BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)
CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

Labels = tuple[str, ...]
Gauges = Callable[[], dict[str, float]]


class Metrics:
    """The metrics of one process; `gauges` is called at each scrape."""

    def __init__(self, gauges: Gauges | None = None) -> None:
        self._gauges = gauges
        self._requests: dict[Labels, list[float]] = {}
        self._counters: dict[str, int] = {}

    def count(self, name: str, amount: int = 1) -> None:
        """Increment a counter."""
        self._counters[name] = self._counters.get(name, 0) + amount

    def request(self, api: str, method: str, status: int, seconds: float) -> None:
        """Record the status and duration of one request."""
        labels = (api, method, _STATUS_CLASSES[status // 100])
        row = self._requests.get(labels)
        if row is None:
            row = self._requests[labels] = [0.0] * (len(BUCKETS_S) + 2)
        row[bisect_left(BUCKETS_S, seconds)] += 1
        row[-1] += seconds

    def _lines(self) -> Iterator[str]:
        """Yield the metrics in the Prometheus text format 0.0.4."""
        name = "ringstack_request_seconds"
        yield from _head(name, "histogram", "Time until the response headers were ready.")
        for (api, method, status), row in sorted(self._requests.items()):
            labels = f'api="{api}",method="{method}",status="{status}"'
            for bound, total in zip((*BUCKETS_S, "+Inf"), accumulate(row[:-1]), strict=True):
                yield f'{name}_bucket{{{labels},le="{bound}"}} {total}'
            yield f"{name}_count{{{labels}}} {sum(row[:-1])}"
            yield f"{name}_sum{{{labels}}} {row[-1]}"
        for kind, end, values in (
            ("counter", "_total", self._counters),
            ("gauge", "", self._gauges() if self._gauges else {}),
        ):
            for short, value in sorted(values.items()):
                name = f"ringstack_{short.removesuffix(end)}{end}"
                yield from _head(name, kind, short.replace("_", " "))
                yield f"{name} {float(value)}"

    async def handle(self, request: Request) -> Response:
        """Serve `GET /metrics` on the loopback listener."""
        if request.path != "/metrics":
            return Response(
                404, [("Content-Type", "text/plain")], b"not found: only /metrics is served\n"
            )
        text = "".join(f"{line}\n" for line in self._lines())
        return Response(200, [("Content-Type", CONTENT_TYPE)], text.encode())


def _head(name: str, kind: str, meaning: str) -> tuple[str, str]:
    return f"# HELP {name} {meaning}", f"# TYPE {name} {kind}"
