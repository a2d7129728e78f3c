"""What is asked of the daemon that has the points: metrics with their steps and spans, as their archive policies have them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from core.api.call import ApiRequest
from core.sql.rows import Row
from meterd.metrics import archive_policy, arguments
from meterd.metrics.fault import MetricFault, wrong_argument
from meterd.metrics.operations import Reference
from meterd.metrics.times import seconds_of
from meterd.service import Service

CALCULATE = "metric.measures"
FILLS = ("null", "dropna", "ffill", "bfill", "full_ffill", "full_bfill")
METHOD_MISSING = "Aggregation method does not exist for this metric"


class MeasuresQuery(NamedTuple):
    """Which part of time a request is about, in which steps, and what becomes of holes."""

    start: int | None
    stop: int | None
    granularity: int | None
    overlap: float | None
    fill: float | str | None


class Referred(NamedTuple):
    """A metric as operations name it, with its archive policy, and its resource if it was found by that."""

    metric: Row
    policy: Row
    method: str
    key: Reference
    resource: Row | None = None

    @property
    def name(self) -> str:
        """What refusals call it."""
        return str(self.metric["id"] if self.resource is None else self.metric["name"])


def asked(service: Service, call: ApiRequest) -> MeasuresQuery:
    """The common fields of a query string. Raises 400."""
    now_ns = service.now_us() * 1000
    overlap = call.query.get("needed_overlap")
    try:
        percent = None if overlap is None else float(overlap)
    except ValueError:
        raise wrong_argument("needed_overlap", "Must be a number") from None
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
        told = "Must be a float, 'dropna', 'null', 'ffill', 'bfill', 'full_ffill' or 'full_bfill'"
        raise wrong_argument("fill", told) from None


def spans(policy: Row, granularity: int | None) -> dict[int, int | None]:
    """Steps of a policy with how far back each is shown; of one granularity alone if it is given."""
    return {
        one.granularity: one.timespan
        for one in archive_policy.spans_of(policy)
        if granularity in {None, one.granularity}
    }


def no_aggregation(metric_id: str, method: str, granularity: int) -> MetricFault:
    """404: a metric has no such step."""
    step = seconds_of(granularity)
    told = f"Aggregation method '{method}' at granularity '{step}' for metric {metric_id}"
    return MetricFault(404, f"{told} does not exist")


def metric_of(metric: Row, policy: Row, method: str, granularity: int | None) -> dict[str, Any]:
    """One metric in a request to the daemon. Raises 404 when it has no such method or step."""
    if method not in policy["aggregation_methods"]:
        detail = {"metric": metric["id"], "aggregation_method": method}
        raise MetricFault(404, {"cause": METHOD_MISSING, "detail": detail})
    steps = spans(policy, granularity)
    if not steps:
        raise no_aggregation(metric["id"], method, granularity or 0)
    return {"id": metric["id"], "method": method, "spans": steps}


async def of_metric(service: Service, call: ApiRequest, metric: Row, policy: Row) -> bytes:
    """Measures of one metric, as JSON."""
    resample = arguments.resampling(call)
    about = asked(service, call)
    arguments.flag(call, "refresh")  # what has been written is always there
    method = call.query.get("aggregation") or "mean"
    request = {
        "metric": metric_of(metric, policy, method, about.granularity),
        "start": about.start,
        "stop": about.stop,
        "resample": resample,
    }
    found: bytes = await service.measures.calculate(CALCULATE, request)
    return found


def apart(reason: str, keys: Sequence[Any]) -> MetricFault:
    """400: metrics do not fit together."""
    cause = "Metrics cannot be aggregated"
    return MetricFault(400, {"cause": cause, "reason": reason, "detail": list(keys)})


def job_of(referred: Sequence[Referred], operations: Any, about: MeasuresQuery) -> dict[str, Any]:
    """Operations on several metrics, in one granularity or in all that they have in common. Raises 400 and 404."""
    steps = [spans(one.policy, None) for one in referred]
    if about.granularity is None:
        common = [step for step in steps[0] if all(step in others for others in steps)]
        if not common:
            raise apart("No granularity match", [[one.name, one.method] for one in referred])
    else:
        common = [about.granularity]
    for one in referred:
        if one.method not in one.policy["aggregation_methods"]:
            detail = [[one.metric["id"], one.method]]
            raise MetricFault(404, {"cause": "Metrics with unknown aggregation", "detail": detail})
    missing = [
        [one.name, one.method, seconds_of(common[0])]
        for one, held in zip(referred, steps, strict=True)
        if common[0] not in held
    ]
    if missing:
        raise apart("Granularities are missing", missing)
    return {
        "metrics": [
            {
                "id": one.metric["id"],
                "method": one.method,
                "key": list(one.key),
                "spans": {step: held[step] for step in common},
            }
            for one, held in zip(referred, steps, strict=True)
        ],
        "operations": operations,
        "start": about.start,
        "stop": about.stop,
        "overlap": 100.0 if about.overlap is None else about.overlap,
        "fill": about.fill,
    }


def answered(answer: Mapping[str, Any]) -> Mapping[str, Any]:
    """The answer to a job. Raises 400 when its metrics did not fit together."""
    if "refused" in answer:
        raise apart(answer["refused"], answer["keys"])
    return answer
