"""Retrieval of alarm statistics through in-process APIs.

Queries run with only the rights of the alarm's project.
"""

from __future__ import annotations

import asyncio
import datetime as dt
import math
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

from core.api.body import decode_json
from core.api.fault import Fault, bad_request
from core.telemetry.alarm_query import measures_request
from core.timestamps import SECOND_US
from ringstack.services.telemetry.alarms import definition
from ringstack.services.telemetry.alarms.evaluation import Statistics
from ringstack.services.telemetry.metrics.creator import creator_of
from ringstack.services.telemetry.metrics.fault import InputFault
from ringstack.services.telemetry.metrics.resource_types import require_type
from ringstack.services.telemetry.metrics.resources import fields_of
from ringstack.services.telemetry.metrics.search import Search
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.settings import settings_of
from ringstack.services.telemetry.tables.alarm import AlarmRule

PROMQL = "/prometheus/api/v1/query"
TIMEOUT_S = 20.0  # For all rules of one alarm together.
FAILED_PREFIX = "alarm statistics retrieval failed: "
TIMED_OUT = Statistics((), f"{FAILED_PREFIX}the query timed out")
NO_DATAPOINT = "No datapoint for granularity {}"


def rules_of(alarm: definition.AlarmDefinition) -> list[AlarmRule]:
    """Return an alarm's threshold rules, each including its type."""
    if alarm["type"] == definition.COMPOSITE:
        return list(definition.basic_rules(alarm["rule"]))
    return (
        []
        if alarm["type"] in definition.NON_METRIC_TYPES
        else [alarm["rule"] | {"type": alarm["type"]}]
    )


async def statistics(
    service: Service, alarm: definition.AlarmDefinition, rule: AlarmRule, now_us: int
) -> Statistics:
    """Query the values of a threshold rule's metric for the latest evaluation periods.

    If the query fails or times out, the result has no values and its `missing` field holds the
    reason.
    """
    method, target, body = build_request(rule, now_us)
    context = service.context(alarm["project_id"], alarm["user_id"])
    try:
        async with asyncio.timeout(TIMEOUT_S):
            status, response_body = await service.apps.request(context, method, target, body)
    except TimeoutError:
        return TIMED_OUT
    if status == 404:
        return Statistics((), not_found_message(rule, _message(response_body)))
    if status >= 300:
        return Statistics((), f"{FAILED_PREFIX}{_message(response_body)} (HTTP {status})")
    is_traffic = rule.get("metric") in settings_of(service).traffic
    is_counted = is_traffic and rule["aggregation_method"] == "sum"
    return parse_response(rule, response_body, now_us if is_counted else None)


def build_request(rule: AlarmRule, now_us: int) -> tuple[str, str, Any]:
    """Return the method, target and body of the request for a rule's values."""
    if rule["type"] == definition.PROMETHEUS:
        params = {"query": rule["query"], "time": f"{now_us / SECOND_US:.3f}"}
        return "GET", f"{PROMQL}?{urlencode(params)}", None
    # Request one extra period, because the latest is still incomplete.
    window_us = rule["granularity"] * (rule["evaluation_periods"] + 1) * SECOND_US
    return measures_request(rule, now_us - window_us, now_us)


def parse_response(rule: AlarmRule, body: Any, counted_until_us: int | None = None) -> Statistics:
    """Extract a rule's values from a response, oldest first.

    If the rule sums a traffic meter, pass the current time as `counted_until_us`. Recent periods
    without data then count as 0.
    """
    try:
        if rule["type"] == definition.PROMETHEUS:
            result, is_scalar = body["data"]["result"], body["data"]["resultType"] == "scalar"
            pairs = [result] if is_scalar else [sample["value"] for sample in result]
            return Statistics(_finite(value for _, value in pairs))
        measures = body["measures"]["aggregated"] if isinstance(body, Mapping) else body
        points = [(time, value) for time, span, value in measures if span == rule["granularity"]]
        values = [value for _, value in points]
        if counted_until_us is not None:
            values = _pad_idle_periods(rule, dict(points), counted_until_us // SECOND_US)
    except (KeyError, TypeError, ValueError):
        return Statistics((), f"{FAILED_PREFIX}the response could not be parsed")
    if not values:
        return Statistics((), NO_DATAPOINT.format(rule["granularity"]))
    return Statistics(_finite(values[-rule["evaluation_periods"] :]))


def _pad_idle_periods(rule: AlarmRule, values_by_time: Mapping[str, Any], now_s: int) -> list[Any]:
    """Return the values in time order, adding zeros until there are `evaluation_periods`.

    A period without traffic has no stored point. The zeros fill the most recent completed periods
    that have no value.
    """
    step_s, periods = rule["granularity"], rule["evaluation_periods"]
    values = {
        dt.datetime.fromisoformat(time).timestamp(): value for time, value in values_by_time.items()
    }
    for back in range(1, periods + 1):
        if len(values) < periods:
            values.setdefault((now_s // step_s - back) * step_s, 0)
    return [values[time_s] for time_s in sorted(values)]


def _finite(values: Any) -> list[float]:
    numbers = [float(value) for value in values if value is not None]
    return [value for value in numbers if math.isfinite(value)]


def not_found_message(rule: AlarmRule, message: str) -> str:
    """Translate a 404 message into Aodh's wording for the missing item."""
    lowered = message.lower()
    if "granularity" in lowered:
        return NO_DATAPOINT.format(rule["granularity"])
    resource_id = rule.get("resource_id")
    if resource_id is not None and lowered.startswith("resource"):
        return f"resource {resource_id} does not exists"
    method, has_method = rule.get("aggregation_method"), "aggregation" not in lowered
    if rule["type"] == definition.BY_METRICS:
        if has_method:
            return f"At least of metrics in {rule['metrics']} does not exist"
        return f"aggregation {method} does not exist for at least one metrics in {rule['metrics']}"
    if rule["type"] == definition.PROMETHEUS:
        return f"{FAILED_PREFIX}{message}"
    if has_method:
        suffix = "" if resource_id is None else f" for resource {resource_id}"
        return f"metric {rule['metric']}{suffix} does not exists"
    subject = "at least one metric of the query"
    if resource_id is not None:
        subject = f"metric {rule['metric']} of resource {resource_id}"
    return f"aggregation {method} does not exist for {subject}"


def _message(body: Any) -> str:
    """Extract the error message from an API response body."""
    error_body = body if isinstance(body, Mapping) else {}
    description = error_body.get("description") or error_body.get("error") or "no response"
    if isinstance(description, Mapping):  # For example {"cause": "Invalid input", "reason": …}.
        parts = (description.get(name) for name in ("cause", "reason", "message"))
        description = ": ".join(str(part) for part in parts if part) or "the request was rejected"
    return str(description)[:1000]


async def check_rule(service: Service, alarm: definition.AlarmDefinition) -> None:
    """Raise Fault 400 for a rule whose query can never succeed.

    The query is validated but not run, because the orchestration service may be creating the alarm
    inside an open database transaction.
    """
    for rule in rules_of(alarm):
        if rule["type"] == definition.BY_METRICS and not rule["metrics"]:
            raise bad_request("The rule does not specify any metrics.")
        if rule["type"] != definition.BY_RESOURCES:
            continue
        creator = creator_of(service.context(alarm["project_id"], alarm["user_id"]).identity)
        try:
            async with service.database.read() as db:
                kind = await require_type(db, rule["resource_type"])
            if search := decode_json(str(rule["query"]).encode()):
                Search(fields_of(kind, creator, service.now_us() * 1000)).condition(search)
        except Fault as fault:
            # Ignore a missing resource type, which may be created later.
            if fault.status == 400:
                reason = fault.reason if isinstance(fault, InputFault) else fault.message
                raise bad_request(f"The rule's query was rejected: {reason}") from None
