"""What alarms ask of metrics: the APIs of this process, with no more than the rights of the alarm's project."""

from __future__ import annotations

import asyncio
import datetime as dt
import math
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, urlencode

from core.api.body import decoded
from core.api.fault import Fault, bad_request
from core.sql.rows import Row
from meterd.alarms.alarms import time_text
from meterd.alarms.definition import (
    BY_METRICS,
    BY_RESOURCES,
    COMPOSITE,
    PROMETHEUS,
    RESOURCES,
    UNMEASURED,
    basic_rules,
)
from meterd.alarms.evaluation import Statistics
from meterd.collection.settings import file_in
from meterd.metrics.creator import creator_of
from meterd.metrics.fault import InputFault
from meterd.metrics.operations import ACROSS
from meterd.metrics.resource_types import type_named
from meterd.metrics.resources import fields_of
from meterd.metrics.search import Search
from meterd.service import Service

METRIC, PROMQL = "/metric/v1", "/prometheus/api/v1/query"
SECOND_US = 1_000_000
TIMEOUT_S = 20.0  # of all rules of an alarm
FAILED = "alarm statistics retrieval failed: "
TOO_LONG = Statistics((), f"{FAILED}it took too long")
NO_STEP = "No datapoint for granularity {}"


def rules_of(alarm: Row) -> list[Row]:
    """The threshold rules of an alarm, each with its type. Pure."""
    if alarm["type"] == COMPOSITE:
        return list(basic_rules(alarm["rule"]))
    return [] if alarm["type"] in UNMEASURED else [{**alarm["rule"], "type": alarm["type"]}]


async def statistics(service: Service, alarm: Row, rule: Row, now_us: int) -> Statistics:
    """Values of the last periods of a rule. Whatever goes wrong is said in them."""
    method, target, body = question(rule, now_us)
    context = service.context(alarm["project_id"], alarm["user_id"])
    try:
        async with asyncio.timeout(TIMEOUT_S):
            status, answer = await service.apps.ask(context, method, target, body)
    except TimeoutError:
        return TOO_LONG
    if status == 404:
        return Statistics((), absent(rule, _message(answer)))
    if status >= 300:
        return Statistics((), f"{FAILED}{_message(answer)} (HTTP {status})")
    is_traffic = rule.get("metric") in file_in(service.choices).now().traffic
    return read(
        rule, answer, now_us if is_traffic and rule["aggregation_method"] == "sum" else None
    )


def question(rule: Row, now_us: int) -> tuple[str, str, Any]:
    """Method, target and body of the request for a rule's values. Pure."""
    if rule["type"] == PROMETHEUS:
        asked = {"query": rule["query"], "time": f"{now_us / SECOND_US:.3f}"}
        return "GET", f"{PROMQL}?{urlencode(asked)}", None
    # one more than are compared: the last is not complete yet
    window_us = rule["granularity"] * (rule["evaluation_periods"] + 1) * SECOND_US
    times = {"start": time_text(now_us - window_us), "stop": time_text(now_us)}
    common = {**times, "granularity": rule["granularity"]}
    method = rule["aggregation_method"]
    if rule["type"] == RESOURCES:
        resource, metric = quote(rule["resource_id"], safe=""), quote(rule["metric"], safe="")
        path = f"{METRIC}/resource/generic/{resource}/metric/{metric}/measures"
        return "GET", f"{path}?{urlencode({**common, 'aggregation': method})}", None
    metrics = rule["metrics"] if rule["type"] == BY_METRICS else [rule["metric"]]
    plain = method.removeprefix("rate:")
    values: list[Any] = ["metric", *([name, plain] for name in metrics)]
    if plain != method:
        # of each metric: that of the mean would fall when one joins that begins at 0
        values = ["rateofchange", values]
    # metrics have no order and are few: of the last, first or percentile of each the mean is taken
    body: Row = {"operations": ["aggregate", plain if plain in ACROSS else "mean", values]}
    if rule["type"] == BY_RESOURCES:
        search = decoded(rule["query"].encode())
        body |= {"search": search, "resource_type": rule["resource_type"]}
    # members of a group come and go, so what is there is compared
    return "POST", f"{METRIC}/aggregates?{urlencode({**common, 'needed_overlap': 0})}", body


def read(rule: Row, answer: Any, counted_until_us: int | None = None) -> Statistics:
    """Values of an answer, the oldest first; `counted_until_us` is given for sums of traffic. Pure."""
    try:
        if rule["type"] == PROMETHEUS:
            data = answer["data"]
            is_scalar = data["resultType"] == "scalar"
            pairs = [data["result"]] if is_scalar else [one["value"] for one in data["result"]]
            return Statistics(_finite(value for _, value in pairs))
        measures = answer["measures"]["aggregated"] if isinstance(answer, Mapping) else answer
        known = [(time, value) for time, span, value in measures if span == rule["granularity"]]
        wanted = [value for _, value in known]
        if counted_until_us is not None:
            wanted = _with_idle(rule, dict(known), counted_until_us // SECOND_US)
    except (KeyError, TypeError, ValueError):
        return Statistics((), f"{FAILED}the answer cannot be read")
    if not wanted:
        return Statistics((), NO_STEP.format(rule["granularity"]))
    return Statistics(_finite(wanted[-rule["evaluation_periods"] :]))


def _with_idle(rule: Row, known: Mapping[str, Any], now_s: int) -> list[Any]:
    """Nothing is written of a period without traffic: where values are too few, the last such periods that are over count as 0."""
    step_s, periods = rule["granularity"], rule["evaluation_periods"]
    values = {dt.datetime.fromisoformat(time).timestamp(): value for time, value in known.items()}
    for back in range(1, periods + 1):
        if len(values) < periods:
            values.setdefault((now_s // step_s - back) * step_s, 0)
    return [values[time_s] for time_s in sorted(values)]


def _finite(values: Any) -> list[float]:
    found = [float(value) for value in values if value is not None]
    return [value for value in found if math.isfinite(value)]


def absent(rule: Row, message: str) -> str:
    """What is not there, in Aodh's words. Pure."""
    what = message.lower()
    if "granularity" in what:
        return NO_STEP.format(rule["granularity"])
    one = rule.get("resource_id")
    if one is not None and what.startswith("resource"):
        return f"resource {one} does not exists"
    method, has_method = rule.get("aggregation_method"), "aggregation" not in what
    if rule["type"] == BY_METRICS:
        if has_method:
            return f"At least of metrics in {rule['metrics']} does not exist"
        return f"aggregation {method} does not exist for at least one metrics in {rule['metrics']}"
    if rule["type"] == PROMETHEUS:
        return f"{FAILED}{message}"
    if has_method:
        where = "" if one is None else f" for resource {one}"
        return f"metric {rule['metric']}{where} does not exists"
    of = (
        "at least one metric of the query"
        if one is None
        else f"metric {rule['metric']} of resource {one}"
    )
    return f"aggregation {method} does not exist for {of}"


def _message(answer: Any) -> str:
    """What an API says of its refusal."""
    told = answer if isinstance(answer, Mapping) else {}
    found = told.get("description") or told.get("error") or "there is no answer"
    if isinstance(found, Mapping):  # {"cause": "Invalid input", "reason": …}
        parts = (found.get(name) for name in ("cause", "reason", "message"))
        found = ": ".join(str(one) for one in parts if one) or "it is refused"
    return str(found)[:1000]


async def check_rule(service: Service, alarm: Row) -> None:
    """Refuse what could never be asked, without asking it: a stack may be waiting in its transaction. Raises Fault 400."""
    for rule in rules_of(alarm):
        if rule["type"] == BY_METRICS and not rule["metrics"]:
            raise bad_request("The rule names no metrics.")
        if rule["type"] != BY_RESOURCES:
            continue
        creator = creator_of(service.context(alarm["project_id"], alarm["user_id"]).identity)
        try:
            async with service.database.read() as db:
                kind = await type_named(db, rule["resource_type"])
            if search := decoded(rule["query"].encode()):
                Search(fields_of(kind, creator, service.now_us() * 1000)).condition(search)
        except Fault as fault:
            if fault.status == 400:  # a type may still be made
                why = fault.reason if isinstance(fault, InputFault) else fault.message
                raise bad_request(f"The query of the rule is refused: {why}") from None
