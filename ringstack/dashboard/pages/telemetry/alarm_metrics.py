"""The metrics that the alarm form offers, and their rules in the Alarming API. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, NamedTuple

from core.errors import Refused
from core.telemetry.alarm_query import Rule, bucket_name
from core.telemetry.alarm_text import selector

BY_ID = "gnocchi_resources_threshold"
BY_QUERY = "gnocchi_aggregation_by_resources_threshold"
MB_PER_S = 60 * 10**6  # In bytes per one-minute period.
DISK, INTERFACE, BUCKET = "instance_disk", "instance_network_interface", "swift_account"


class Metric(NamedTuple):
    """A choice of the form.

    Attributes:
        attribute: The resource attribute by which the rule selects its resources.
        scale: The rule's threshold for one `unit`.
        granularity_s: The default interval at which the cloud measures the metric.
    """

    label: str
    unit: str
    resource_type: str
    attribute: str
    aggregation: str = "mean"
    scale: int = 1
    granularity_s: int = 60


class Target(NamedTuple):
    """A server, volume or bucket.

    Attributes:
        resource: The name of its metered resource.
        disk: For an attached volume, the name of the metered resource of the server's disk.
    """

    name: str
    resource: str
    disk: str = ""


def _throughput(label: str, resource_type: str, attribute: str) -> Metric:
    aggregation = "sum" if resource_type == BUCKET else "rate:mean"
    return Metric(label, "MB/s", resource_type, attribute, aggregation, MB_PER_S)


# Buckets and disks are selected by name, because their IDs exist only after a first measurement.
NAME = "original_resource_id"
METRICS: Mapping[str, Mapping[str, Metric]] = {
    "server": {
        "cpu_util": Metric("CPU", "%", "instance", "id"),
        "memory.usage": Metric("Memory use", "MiB", "instance", "id"),
        "disk.device.read.bytes": _throughput("Reads per disk", DISK, "instance_id"),
        "disk.device.write.bytes": _throughput("Writes per disk", DISK, "instance_id"),
        "network.incoming.bytes": _throughput("Traffic in per port", INTERFACE, "instance_id"),
        "network.outgoing.bytes": _throughput("Traffic out per port", INTERFACE, "instance_id"),
    },
    "volume": {
        "volume.size": Metric("Size", "GB", "volume", "id", granularity_s=300),
        "disk.device.read.bytes": _throughput("Read rate", DISK, NAME),
        "disk.device.write.bytes": _throughput("Write rate", DISK, NAME),
    },
    "bucket": {
        "storage.containers.objects.size": Metric("Size", "GB", BUCKET, NAME, "mean", 10**9, 300),
        "storage.containers.objects": Metric("Objects", "count", BUCKET, NAME, granularity_s=300),
        "storage.containers.api.request": Metric("Requests", "per minute", BUCKET, NAME, "sum"),
        "storage.containers.objects.incoming.bytes": _throughput("Incoming traffic", BUCKET, NAME),
        "storage.containers.objects.outgoing.bytes": _throughput("Outgoing traffic", BUCKET, NAME),
    },
}


class Choice(NamedTuple):
    """The keys of a rule's metric in `METRICS`, and the value by which it selects resources."""

    kind: str
    metric: str
    resource: str

    def target_key(self, targets: Mapping[str, Target]) -> str:
        """Return the form's value for the rule's target, or "" for a disk without a volume."""
        if self.kind == "volume" and METRICS[self.kind][self.metric].resource_type == DISK:
            return next((key for key in targets if targets[key].disk == self.resource), "")
        return bucket_name(self.resource) if self.kind == "bucket" else self.resource


def rule_for(kind: str, metric_name: str, target: Target) -> tuple[str, dict[str, Any]]:
    """Return the alarm type and a rule without comparison and periods.

    Raises:
        Refused: The metric needs an attached volume.
    """
    metric, resource = METRICS[kind][metric_name], target.resource
    if kind == "volume" and metric.resource_type == DISK and not (resource := target.disk):
        message = f"Attach {target.name} to a server first: servers measure reads and writes."
        raise Refused("NotAttached", message)
    rule = {
        "resource_type": metric.resource_type,
        "metric": metric_name,
        "aggregation_method": metric.aggregation,
        "granularity": metric.granularity_s,
    }
    if metric.attribute == "id":
        return BY_ID, rule | {"resource_id": resource}
    return BY_QUERY, rule | {"query": json.dumps({"=": {metric.attribute: resource}})}


def choice_of(alarm_type: str, rule: Rule) -> Choice | None:
    """Return the choice for which `rule_for` creates this rule, or None if there is none."""
    if alarm_type not in {BY_ID, BY_QUERY} or (selected := selector(rule)) is None:
        return None
    attribute, resource = selected
    actual = rule["resource_type"], attribute, rule["aggregation_method"], rule["granularity"]
    for kind, metrics in METRICS.items():
        if (metric := metrics.get(rule["metric"])) is None:
            continue
        expected = metric.resource_type, metric.attribute, metric.aggregation, metric.granularity_s
        if actual == expected and (attribute == "id") == (alarm_type == BY_ID):
            return Choice(kind, rule["metric"], resource)
    return None
