"""Alarm rules and state reasons as English sentences, for the console and for e-mail. Pure.

`names` maps the UUIDs in a rule to the names of their resources. A sentence never contains a UUID.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, NamedTuple

from core.telemetry.alarm_query import UUID, Rule, bucket_name

Names = Mapping[str, str]
STATE_LABELS = {"ok": "OK", "alarm": "Alarm", "insufficient data": "Insufficient data"}
COMPARISONS = {
    "gt": "above",
    "ge": "at least",
    "lt": "below",
    "le": "at most",
    "eq": "equal to",
    "ne": "different from",
}
AGGREGATIONS = {
    "mean": "average",
    "sum": "total",
    "last": "latest",
    "first": "first",
    "max": "highest",
    "min": "lowest",
    "median": "median",
    "std": "standard deviation of the",
    "count": "number of measurements of the",
}
RESOURCE_NOUNS = {
    "instance": "server",
    "instance_disk": "disk",
    "instance_network_interface": "network interface",
    "swift_account": "bucket",
    "volume": "volume",
    "image": "image",
}
BYTE_UNITS = ("B", "KB", "MB", "GB", "TB", "PB")
HOST_INTERVAL_S = 60  # The default time between two measurements of a server.


class Meter(NamedTuple):
    """The name and unit of a meter.

    `kind` is `gauge`, `delta` (the amount since the previous sample) or `cumulative`, as in
    Ceilometer.
    """

    noun: str
    unit: str
    kind: str = "gauge"


METERS = {
    "cpu_util": Meter("CPU", "%"),
    "cpu": Meter("CPU time", "ns", "cumulative"),
    "vcpus": Meter("number of vCPUs", ""),
    "memory": Meter("memory size", "MiB"),
    "memory.usage": Meter("memory use", "MiB"),
    "memory.available": Meter("available memory", "MiB"),
    "memory.resident": Meter("resident memory", "MiB"),
    "disk.device.read.bytes": Meter("disk read rate", "B", "cumulative"),
    "disk.device.write.bytes": Meter("disk write rate", "B", "cumulative"),
    "disk.device.read.requests": Meter("number of disk reads", "", "cumulative"),
    "disk.device.write.requests": Meter("number of disk writes", "", "cumulative"),
    "disk.device.usage": Meter("disk usage", "B"),
    "network.incoming.bytes": Meter("incoming traffic", "B", "cumulative"),
    "network.outgoing.bytes": Meter("outgoing traffic", "B", "cumulative"),
    "volume.size": Meter("size", "GB"),
    "volume.snapshot.size": Meter("snapshot size", "GB"),
    "volume.backup.size": Meter("backup size", "GB"),
    "image.size": Meter("size", "B"),
    "api.request": Meter("number of API requests", "", "delta"),
    **{
        prefix + suffix: meter
        for prefix in ("storage.", "storage.containers.")
        for suffix, meter in {
            "objects": Meter("object count", ""),
            "objects.size": Meter("size", "B"),
            "api.request": Meter("request rate", "", "delta"),
            "objects.incoming.bytes": Meter("incoming traffic", "B", "delta"),
            "objects.outgoing.bytes": Meter("outgoing traffic", "B", "delta"),
        }.items()
    },
}


def format_number(value: float, digits: int = 3) -> str:
    """Round to `digits` significant digits, but keep the integer part: "51.3", "12,345"."""
    if abs(value) >= 1e15 or 0 < abs(value) < 1e-6:
        return f"{value:.{digits}g}"
    if abs(value) >= 10 ** (digits - 1):
        return f"{value:,.0f}"
    return f"{Decimal(f'{value:.{digits}g}'):,f}"


def format_period(seconds: int) -> str:
    """Format a duration in the largest unit that divides it: "90 seconds", "2 hours"."""
    units = {"day": 86_400, "hour": 3600, "minute": 60, "second": 1}
    name = next(name for name in units if seconds % units[name] == 0)
    count = seconds // units[name]
    return f"{count} {name}{'' if count == 1 else 's'}"


def _meter(rule: Rule) -> Meter:
    name = rule.get("metric", "value")
    return METERS.get(name, Meter(name, ""))


def _flow_period_s(rule: Rule) -> int:
    """Return the time in which a value of the rule accumulates, or 0 if the value is a level."""
    method, kind = rule.get("aggregation_method", ""), _meter(rule).kind
    if method.startswith("rate:") and kind == "cumulative":
        # The rate of one resource's metric is the increase between two measurements.
        return HOST_INTERVAL_S if "resource_id" in rule else int(rule["granularity"])
    return int(rule["granularity"]) if (method, kind) == ("sum", "delta") else 0


def format_value(rule: Rule, value: float, digits: int = 3) -> str:
    """Format a value or the threshold of a rule with its unit: "80 %", "2.5 MB/s"."""
    is_count = rule.get("aggregation_method", "").endswith("count")
    unit, period_s = ("", 0) if is_count else (_meter(rule).unit, _flow_period_s(rule))
    if unit == "B":
        value, step = value / (period_s or 1), 0
        while abs(value) >= 1000 and step < len(BYTE_UNITS) - 1:
            value, step = value / 1000, step + 1
        unit = BYTE_UNITS[step] + ("/s" if period_s else "")
    elif unit == "ns":
        value, unit = (value / period_s / 1e7, "% of one vCPU") if period_s else (value / 1e9, "s")
    elif period_s:
        value, unit = value * 60 / period_s, "per minute"
    return f"{format_number(value, digits)} {unit}".rstrip()


def quantity(rule: Rule) -> str:
    """Return the name of a threshold rule's value, such as "average CPU"."""
    if "aggregation_method" not in rule:
        return "result of the PromQL query"
    meter, method = _meter(rule), rule["aggregation_method"].removeprefix("rate:")
    if (meter.kind, rule["aggregation_method"]) == ("delta", "sum"):
        return meter.noun
    aggregation = AGGREGATIONS.get(method, f"percentile {method.removesuffix('pct')} of the")
    is_single = (selector(rule) or ("", ""))[0] in {"id", "original_resource_id"}
    if method == "mean" and is_single and meter.noun in {"size", "object count"}:
        aggregation = ""  # A period has only one measurement.
    is_change = method != rule["aggregation_method"] and not _flow_period_s(rule)
    return " ".join(filter(None, ("change in the" if is_change else "", aggregation, meter.noun)))


def selector(rule: Rule) -> tuple[str, str] | None:
    """Return the attribute and value by which a Gnocchi rule selects resources, if that simple."""
    if "resource_id" in rule:
        return "id", rule["resource_id"]
    search: Any = json.loads(rule.get("query", "{}"))
    match list(search.items()):
        case [("=" | "==" | "eq", dict(condition))] if len(condition) == 1:
            [(attribute, value)] = condition.items()
            return (attribute, value) if isinstance(value, str) else None
    return None


def subject(rule: Rule, names: Names) -> str:
    """Return the name of the resources that a Gnocchi rule watches."""
    if "metrics" in rule:
        count = len(rule["metrics"])
        known = sorted({names[metric] for metric in rule["metrics"] if metric in names})
        return ", ".join(known) or f"{count} selected metric{'' if count == 1 else 's'}"
    noun = RESOURCE_NOUNS.get(rule["resource_type"], "resource")
    attribute, value = selector(rule) or ("", "")
    if attribute in {"id", "original_resource_id"}:
        if value in names or bucket_name(value):
            return names.get(value) or bucket_name(value)
        if (server := UUID.match(value)) and noun == "disk" and server[0] != value:
            return f"disk {value[37:]} of {names.get(server[0], 'an unknown server')}"
        if re.fullmatch(r"(api-)?[0-9a-f]{32}", value):
            return "the project"
        return f"an unknown {noun}" if UUID.search(value) else value
    if attribute == "instance_id":
        return f"the {noun}s of {names.get(value, 'an unknown server')}"
    if attribute == "server_group":
        if UUID.fullmatch(value):
            return f"the servers of {f'stack {names[value]}' if value in names else 'a stack'}"
        return f"the servers in group {value}"
    if attribute:
        return f"the {noun}s with {attribute.replace('_', ' ')} {_with_names(value, names)}"
    return f"the {noun}s that match a query" if json.loads(rule["query"]) else f"all {noun}s"


def _with_names(text: str, names: Names) -> str:
    return UUID.sub(lambda match: names.get(match[0], "an unknown resource"), text)


def _threshold_clause(rule: Rule, names: Names) -> str:
    threshold = format_value(rule, rule["threshold"], digits=6)
    comparison = f"is {COMPARISONS[rule['comparison_operator']]} {threshold}"
    if "granularity" not in rule:
        query = rule["query"] if len(rule["query"]) <= 120 else f"{rule['query'][:119]}…"
        return f"the PromQL query “{_with_names(query, names)}” {comparison}"
    duration = format_period(rule["granularity"] * rule["evaluation_periods"])
    return f"the {quantity(rule)} of {subject(rule, names)} {comparison} for {duration}"


def _composite_clause(rule: Rule, names: Names, *, is_nested: bool = False) -> str:
    if "type" in rule:
        return _threshold_clause(rule, names)
    [(junction, parts)] = rule.items()
    text = f", {junction} ".join(_composite_clause(part, names, is_nested=True) for part in parts)
    return f"({text})" if is_nested and len(parts) > 1 else text


def _event_sentence(rule: Rule, names: Names) -> str:
    conditions = []
    for condition in rule["query"]:
        field = condition["field"].removeprefix("traits.").removesuffix("_id").replace("_", " ")
        comparison = "" if condition["op"] == "eq" else f"{COMPARISONS[condition['op']]} "
        value = _with_names(condition["value"], names)
        conditions.append(f"the {RESOURCE_NOUNS.get(field, field)} is {comparison}{value}")
    event = "any event" if rule["event_type"] == "*" else f"the event {rule['event_type']}"
    return f"Fires on {event}" + (f" if {' and '.join(conditions)}" if conditions else "")


def sentence(alarm_type: str, rule: Rule, names: Names) -> str:
    """Describe a rule: "Fires when the average CPU of web is above 80 % for 10 minutes"."""
    if alarm_type == "event":
        return _event_sentence(rule, names)
    if alarm_type == "loadbalancer_member_health":
        return "Fires when a member of a load balancer pool is unhealthy"
    clause = _composite_clause if alarm_type == "composite" else _threshold_clause
    return f"Fires when {clause(rule, names)}"


def reason_text(reason: str, rule: Rule) -> str:
    """Reword a state reason in Aodh's format. `rule` gives the unit, and may be empty."""
    if match := re.fullmatch(r"(Transition to|Remaining as) .* most recent: ([-+.e\d]+)", reason):
        return f"The value was {format_value(rule, float(match[2]))}."
    if match := re.fullmatch(r"Composite rule .* due to rules: ([\w, ]+) (out|in)side .*", reason):
        numbers = sorted(map(int, re.findall(r"\d+", match[1])))
        listed = " and ".join(map(str, numbers))
        conditions = f"Conditions {listed} were" if len(numbers) > 1 else f"Condition {listed} was"
        return f"{conditions} {'met' if match[2] == 'out' else 'not met'}."
    if match := re.match(r"Event <id=[^,]*,event_type=([^>]*)>", reason):
        return f"The event {match[1]} occurred."
    if re.fullmatch(r"(\d+ )?datapoints are unknown|Composite rule .*", reason):
        return "There are not enough measurements."
    if reason.startswith("No datapoint"):
        return "There are no recent measurements at this granularity."
    if re.match(r"(resource|metric|At least of metrics) .* does not exist", reason):
        return "The metric has no measurements yet, or its resource no longer exists."
    if reason == "Manually set via API":
        return "A user set the state."
    text = re.sub(rf"\s?{UUID.pattern}", "", reason).rstrip(".")
    return f"{text[:1].upper()}{text[1:]}." if text else ""
