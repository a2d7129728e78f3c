"""Metric API requests for alarm rules, shared by the evaluator and the console. Pure.

A rule has the form of the Alarming API, such as the value of `gnocchi_resources_threshold_rule`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any
from urllib.parse import quote, urlencode

from core.timestamps import format_naive_short

METRIC = "/metric/v1"
UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
NAMES_MAX = 100
Rule = Mapping[str, Any]
Request = tuple[str, str, Any]  # The method, target and body.


def measures_request(rule: Rule, start_us: int, stop_us: int) -> Request:
    """Return the request for the values that a Gnocchi threshold rule compares."""
    times = {"start": format_naive_short(start_us), "stop": format_naive_short(stop_us)}
    common = {**times, "granularity": rule["granularity"]}
    method = rule["aggregation_method"]
    if "resource_id" in rule:
        resource, metric = quote(rule["resource_id"], safe=""), quote(rule["metric"], safe="")
        path = f"{METRIC}/resource/generic/{resource}/metric/{metric}/measures"
        return "GET", f"{path}?{urlencode({**common, 'aggregation': method})}", None
    metrics = rule["metrics"] if "metrics" in rule else [rule["metric"]]
    base_method = method.removeprefix("rate:")
    values: list[Any] = ["metric", *([name, base_method] for name in metrics)]
    if base_method != method:
        # Take each metric's rate first. The rate of the mean would drop when a new metric starts at
        # 0.
        values = ["rateofchange", values]
    # The metrics are few and unordered, so last, first and percentiles are combined with the mean.
    is_ordered = base_method in {"last", "first"} or base_method.endswith("pct")
    body: dict[str, Any] = {
        "operations": ["aggregate", "mean" if is_ordered else base_method, values]
    }
    if "query" in rule:
        body |= {"search": json.loads(rule["query"]), "resource_type": rule["resource_type"]}
    # Group members come and go, so no overlap is required.
    return "POST", f"{METRIC}/aggregates?{urlencode({**common, 'needed_overlap': 0})}", body


def referenced_ids(rule: Rule) -> set[str]:
    """Return the UUIDs in a rule of any type, including those in its queries and its parts."""
    return set(UUID.findall(json.dumps(rule)))


def name_search(ids: Collection[str]) -> Request:
    """Return the search for up to `NAMES_MAX` metered resources, which may have been deleted."""
    body = {"in": {"id": sorted(ids)[:NAMES_MAX]}}
    return "POST", f"{METRIC}/search/resource/generic?details=true", body


def names_of_resources(resources: Iterable[Mapping[str, Any]]) -> dict[str, str]:
    """Return the names in a response to `name_search`, by resource ID."""
    names = {}
    for resource in resources:
        original_id = resource["original_resource_id"]
        name = resource.get("display_name") or resource.get("name") or bucket_name(original_id)
        if name or original_id != resource["id"]:
            suffix = " (deleted)" if resource["ended_at"] else ""
            names[resource["id"]] = f"{name or original_id}{suffix}"
    return names


def bucket_name(original_resource_id: str) -> str:
    """Return the bucket in a resource name of the form `PROJECT_BUCKET`, or ""."""
    match = re.fullmatch(r"[0-9a-f]{32}_(.+)", original_resource_id, re.DOTALL)
    return match[1] if match else ""
