"""Alarm definitions for tests."""

from __future__ import annotations

from typing import Any

METRIC = "41869681-5776-46d6-91ed-cccc43b6e4e3"


def threshold(**overrides: Any) -> dict[str, Any]:
    """Return a threshold rule over two one-minute periods."""
    defaults = {"aggregation_method": "mean", "comparison_operator": "gt", "threshold": 50.0}
    return defaults | {"evaluation_periods": 2} | overrides


def metric_alarm(rule: dict[str, Any] | None = None, **overrides: Any) -> dict[str, Any]:
    """Return an alarm on the mean of a metric."""
    kind = "gnocchi_aggregation_by_metrics_threshold"
    rule = threshold(metrics=[METRIC]) | (rule or {})
    return {"name": "busy", "type": kind, f"{kind}_rule": rule} | overrides


def event_alarm(**overrides: Any) -> dict[str, Any]:
    """Return an alarm that fires on any event."""
    return {"name": "seen", "type": "event", "event_rule": {}} | overrides
