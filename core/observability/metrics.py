"""The metrics of one process, exposed in the Prometheus text format.

Counting a request is a dict lookup, which is negligible on the data path. All other values are read
during a scrape. `core.observability.metric_catalog` declares the metrics.

The Prometheus client library would cost 3 MB in each of ten processes. It is used only to parse
this output, in the node daemon and in tests.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from itertools import accumulate

from core.http.server import Request, Response
from core.observability.metric_catalog import METRICS, REQUESTS, Metric, Sample

_STATUS_CLASSES = tuple(f"{digit}xx" for digit in range(10))
BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)
CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
# Other methods share one label value, so that clients cannot multiply the series.
METHODS = frozenset({"GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "COPY", "OPTIONS"})
NOT_FOUND_TEXT = b"not found: only /metrics is served\n"
_ESCAPES = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})

Collector = Callable[[], Iterable[Sample]]


class Exposition:
    """A page in the Prometheus text format 0.0.4, with the series grouped by family."""

    def __init__(self) -> None:
        self._lines: dict[Metric, list[str]] = defaultdict(list)

    def add(self, samples: Iterable[Sample], labels: Mapping[str, str] | None = None) -> None:
        """Add counter and gauge samples, each with the further `labels`."""
        for metric, own_labels, value in samples:
            self.add_series(metric, "", {**(labels or {}), **own_labels}, value)

    def add_series(
        self, metric: Metric, suffix: str, labels: Mapping[str, str], value: float
    ) -> None:
        """Add one series. `suffix` is `_bucket`, `_count` or `_sum` for a histogram."""
        selector = f"{{{format_labels(labels)}}}" if labels else ""
        self._lines[metric].append(f"{metric.name}{suffix}{selector} {value}")

    def merge(self, page: str, labels: Mapping[str, str]) -> None:
        """Add the series of another process's page, each with the further non-empty `labels`.

        Undeclared families are dropped. Editing the lines is much cheaper than parsing them.
        """
        added, metric = format_labels(labels), None
        for line in page.split("\n"):
            if line.startswith("# TYPE "):
                metric = METRICS.get(line.split(" ")[2])
            elif metric is not None and line.startswith(metric.name):
                self._lines[metric].append(
                    line.replace("{", f"{{{added},", 1)
                    if "{" in line
                    else line.replace(" ", f"{{{added}}} ", 1)
                )

    def has(self, sample: Sample) -> bool:
        """Return True if a series has the sample's value and at least the sample's own labels."""
        ending = f"{format_labels(sample.labels)}}} {sample.value}"
        return any(line.endswith(ending) for line in self._lines.get(sample.metric, ()))

    def text(self) -> str:
        """Return the page."""
        return "".join(
            f"# HELP {metric.name} {metric.help}\n# TYPE {metric.name} {metric.kind}\n"
            + "".join(f"{line}\n" for line in lines)
            for metric, lines in sorted(self._lines.items())
        )

    def response(self) -> Response:
        """Return the page as an HTTP response."""
        return Response(200, [("Content-Type", CONTENT_TYPE)], self.text().encode())


def format_labels(labels: Mapping[str, str]) -> str:
    """Return `name="value"` pairs, escaped and separated by commas."""
    return ",".join(f'{name}="{value.translate(_ESCAPES)}"' for name, value in labels.items())


class Metrics:
    """The metrics of one process; `collect` is called at each scrape."""

    def __init__(self, collect: Collector = tuple) -> None:
        self._collect = collect
        self._requests: dict[tuple[str, str, str], list[float]] = {}

    def request(self, api: str, method: str, status: int, seconds: float) -> None:
        """Record the status and duration of one request."""
        status_class = _STATUS_CLASSES[status // 100]
        row = self._requests.get((api, method, status_class))
        if row is None:
            labels = (api, method if method in METHODS else "other", status_class)
            row = self._requests.setdefault(labels, [0.0] * (len(BUCKETS_S) + 2))
        row[bisect_left(BUCKETS_S, seconds)] += 1
        row[-1] += seconds

    def exposition(self) -> Exposition:
        """Return the current values."""
        page = Exposition()
        for label_values, row in sorted(self._requests.items()):
            labels = dict(zip(REQUESTS.labels, label_values, strict=True))
            for bound, total in zip((*BUCKETS_S, "+Inf"), accumulate(row[:-1]), strict=True):
                page.add_series(REQUESTS, "_bucket", {**labels, "le": str(bound)}, total)
            page.add_series(REQUESTS, "_count", labels, sum(row[:-1]))
            page.add_series(REQUESTS, "_sum", labels, row[-1])
        page.add(self._collect())
        return page

    async def handle(self, request: Request) -> Response:
        """Serve `GET /metrics` on the loopback listener."""
        if request.path != "/metrics":
            return Response(404, [("Content-Type", "text/plain")], NOT_FOUND_TEXT)
        return self.exposition().response()
