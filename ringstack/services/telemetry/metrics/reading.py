"""Construction of meter daemon queries from requests and archive policies."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from core.api.call import ApiRequest
from ringstack.services.telemetry.metrics import archive_policy, arguments
from ringstack.services.telemetry.metrics.fault import MetricFault, invalid_argument
from ringstack.services.telemetry.metrics.operations import Reference
from ringstack.services.telemetry.metrics.times import seconds_of
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.metric import ArchivePolicyRow, MetricRow, ResourceRow

CALCULATE = "metric.measures"
FILLS = ("null", "dropna", "ffill", "bfill", "full_ffill", "full_bfill")
METHOD_MISSING = "Aggregation method does not exist for this metric"


class MeasuresQuery(NamedTuple):
    """Time range, granularity and gap handling of a measures request."""

    start: int | None
    stop: int | None
    granularity: int | None
    overlap: float | None
    fill: float | str | None


class ReferencedMetric(NamedTuple):
    """Metric referenced by an operation, with its archive policy.

    `resource` is set if the metric was found through its resource.
    """

    metric: MetricRow
    policy: ArchivePolicyRow
    key: Reference
    resource: ResourceRow | None = None

    @property
    def method(self) -> str:
        """The aggregation method."""
        return self.key[1]

    @property
    def name(self) -> str:
        """The metric's name if it was found through a resource, otherwise its ID."""
        return str(self.metric["id"] if self.resource is None else self.metric["name"])


def parse_measures_query(service: Service, call: ApiRequest) -> MeasuresQuery:
    """Parse the common measures parameters of a query string, or raise Fault 400."""
    now_ns = service.now_us() * 1000
    overlap = call.query.get("needed_overlap")
    try:
        percent = None if overlap is None else float(overlap)
    except ValueError:
        raise invalid_argument("needed_overlap", "Must be a number") from None
    return MeasuresQuery(
        arguments.instant(call, "start", now_ns),
        arguments.instant(call, "stop", now_ns),
        arguments.granularity(call),
        percent,
        _fill(call.query.get("fill")),
    )


def _fill(raw: str | None) -> float | str | None:
    if raw is None or raw in FILLS:
        return raw
    try:
        return float(raw)
    except ValueError:
        choices = "'dropna', 'null', 'ffill', 'bfill', 'full_ffill' or 'full_bfill'"
        raise invalid_argument("fill", f"Must be a float, {choices}") from None


def spans(policy: ArchivePolicyRow, granularity: int | None) -> dict[int, int | None]:
    """Return a policy's timespans by granularity, limited to `granularity` if given."""
    return {
        span.granularity: span.timespan
        for span in archive_policy.spans_of(policy)
        if granularity in {None, span.granularity}
    }


def no_aggregation(metric_id: str, method: str, granularity: int) -> MetricFault:
    """Return the 404 Fault for a granularity that a metric does not have."""
    step = seconds_of(granularity)
    subject = f"Aggregation method '{method}' at granularity '{step}' for metric {metric_id}"
    return MetricFault(404, f"{subject} does not exist")


def build_metric_query(
    metric: MetricRow, policy: ArchivePolicyRow, method: str, granularity: int | None
) -> dict[str, Any]:
    """Return the query that the meter daemon needs to read one metric's measures.

    Raises:
        Fault: 404 if the archive policy lacks the aggregation method or the granularity.
    """
    if method not in policy["aggregation_methods"]:
        detail = {"metric": metric["id"], "aggregation_method": method}
        raise MetricFault(404, {"cause": METHOD_MISSING, "detail": detail})
    steps = spans(policy, granularity)
    if not steps:
        raise no_aggregation(metric["id"], method, granularity or 0)
    return {"id": metric["id"], "method": method, "spans": steps}


async def metric_measures(
    service: Service, call: ApiRequest, metric: MetricRow, policy: ArchivePolicyRow
) -> bytes:
    """Return one metric's measures as JSON."""
    resample = arguments.resampling(call)
    options = parse_measures_query(service, call)
    # Validated but ignored, because written measures are always readable.
    arguments.flag(call, "refresh")
    method = call.query.get("aggregation") or "mean"
    request = {
        "metric": build_metric_query(metric, policy, method, options.granularity),
        "start": options.start,
        "stop": options.stop,
        "resample": resample,
    }
    encoded: bytes = await service.measures.calculate(CALCULATE, request)
    return encoded


def incompatible_metrics(reason: str, keys: Sequence[Any]) -> MetricFault:
    """Return the 400 Fault for metrics that cannot be aggregated together."""
    cause = "Metrics cannot be aggregated"
    return MetricFault(400, {"cause": cause, "reason": reason, "detail": list(keys)})


def build_job(
    referenced: Sequence[ReferencedMetric], operations: Any, options: MeasuresQuery
) -> dict[str, Any]:
    """Build the request that makes the meter daemon evaluate `operations` on the metrics.

    The request covers `options.granularity` if that is set, or else every granularity that all the
    metrics have.

    Raises:
        Fault: 400 if the granularities do not match, or 404 for an unknown aggregation method.
    """
    steps = [spans(reference.policy, None) for reference in referenced]
    if options.granularity is None:
        common = [step for step in steps[0] if all(step in others for others in steps)]
        if not common:
            keys = [[reference.name, reference.method] for reference in referenced]
            raise incompatible_metrics("No granularity match", keys)
    else:
        common = [options.granularity]
    for reference in referenced:
        if reference.method not in reference.policy["aggregation_methods"]:
            detail = [[reference.metric["id"], reference.method]]
            raise MetricFault(404, {"cause": "Metrics with unknown aggregation", "detail": detail})
    missing = [
        [reference.name, reference.method, seconds_of(common[0])]
        for reference, metric_spans in zip(referenced, steps, strict=True)
        if common[0] not in metric_spans
    ]
    if missing:
        raise incompatible_metrics("Granularities are missing", missing)
    return {
        "metrics": [
            {
                "id": reference.metric["id"],
                "method": reference.method,
                "key": list(reference.key),
                "spans": {step: metric_spans[step] for step in common},
            }
            for reference, metric_spans in zip(referenced, steps, strict=True)
        ],
        "operations": operations,
        "start": options.start,
        "stop": options.stop,
        "overlap": 100.0 if options.overlap is None else options.overlap,
        "fill": options.fill,
    }


def require_result(result: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a job's result, or raise Fault 400 if its metrics were incompatible."""
    if "refused" in result:
        raise incompatible_metrics(result["refused"], result["keys"])
    return result
