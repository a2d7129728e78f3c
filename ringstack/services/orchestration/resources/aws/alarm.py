"""`AWS::CloudWatch::Alarm`: a Prometheus alarm on the measurements of instances.

The alarm's query counts the breaching periods among the last `EvaluationPeriods`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import Refused
from ringstack.services.ec2.mapping import resources
from ringstack.services.ec2.mapping.ids import INSTANCE
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.alarm import Alarm
from ringstack.services.orchestration.resources.aws.common import (
    find_stack_resource,
    with_account_number,
)
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    REQUIRED_STRING,
    Property,
    ResourceContext,
    ResourceType,
    not_implemented,
)
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.template.resolver import UNKNOWN, has_unknown

CPU = "ceilometer_cpu_util"
METRICS = {  # The series and the unit of each metric. All series except CPU are counters.
    "CPUUtilization": (CPU, "Percent"),
    "NetworkIn": ("ceilometer_network_incoming_bytes", "Bytes"),
    "NetworkOut": ("ceilometer_network_outgoing_bytes", "Bytes"),
    "NetworkPacketsIn": ("ceilometer_network_incoming_packets", "Count"),
    "NetworkPacketsOut": ("ceilometer_network_outgoing_packets", "Count"),
    **{
        f"{disk}{way}{noun}": (f"ceilometer_disk_device_{way.lower()}_{counter}", unit)
        for disk in ("Disk", "EBS")
        for way in ("Read", "Write")
        for noun, counter, unit in (("Bytes", "bytes", "Bytes"), ("Ops", "requests", "Count"))
    },
}
STATISTICS = {"Average": "avg", "Maximum": "max", "Minimum": "min", "Sum": "sum"}
OPERATORS = {
    "GreaterThanOrEqualToThreshold": ">=",
    "GreaterThanThreshold": ">",
    "LessThanOrEqualToThreshold": "<=",
    "LessThanThreshold": "<",
}
MISSING_DATA = {"missing": "", "breaching": " or vector(1)", "notBreaching": " or vector(0)"}
ACTIONS = {
    "AlarmActions": "alarm_actions",
    "OKActions": "ok_actions",
    "InsufficientDataActions": "insufficient_data_actions",
}
DIMENSION = {
    "Name": Property(required=True, allowed=("AutoScalingGroupName", "InstanceId")),
    "Value": REQUIRED_STRING,
}
DAY_S = 86_400
TOPIC_PREFIX = "arn:aws:sns:"


def query_of(values: Mapping[str, Any], label: str, value: str) -> str:
    """Return the PromQL query of an alarm on the servers whose `label` has the given value."""
    series, period_s = METRICS[values["MetricName"]][0], values["Period"]
    selector = f"{{{label}={json.dumps(value)}}}"
    # A range includes both of its ends, so a millisecond less keeps adjacent periods apart.
    span = f"{period_s * 1000 - 1}ms"
    if series == CPU:
        points = f"{CPU}{selector}[{span}]"
    else:
        # Disks and interfaces have no group label. As in AWS, a point is the count of one minute.
        rates = f"irate({series}{selector if label == 'instance' else ''}[3m])"
        per_server = f"sum by (instance) ({rates}) * 60 and on (instance) {CPU}{selector}"
        points = f"({per_server})[{span}:60s]"
    function, operator = STATISTICS[values["Statistic"]], OPERATORS[values["ComparisonOperator"]]
    breach = f"{function}({function}_over_time({points})) {operator} bool {values['Threshold']}"
    window = f"[{period_s * values['EvaluationPeriods']}s:{period_s}s]"
    return f"sum_over_time((({breach}){MISSING_DATA[values['TreatMissingData']]}){window})"


class MetricAlarm(Alarm):
    """AWS::CloudWatch::Alarm."""

    alarm_type = "prometheus"
    properties: ClassVar = {
        "AlarmName": Property(change=REPLACE),
        "AlarmDescription": Property(change=IN_PLACE),
        "Namespace": Property(required=True, allowed=("AWS/EC2",), change=IN_PLACE),
        "MetricName": Property(required=True, allowed=tuple(METRICS), change=IN_PLACE),
        "Dimensions": Property("list", required=True, parts=DIMENSION, change=IN_PLACE),
        "Statistic": Property(required=True, allowed=tuple(STATISTICS), change=IN_PLACE),
        "Unit": Property(change=IN_PLACE),
        "Period": Property("integer", required=True, minimum=60, change=IN_PLACE),
        "EvaluationPeriods": Property("integer", required=True, minimum=1, change=IN_PLACE),
        "DatapointsToAlarm": Property("integer", minimum=1, change=IN_PLACE),
        "ComparisonOperator": Property(required=True, allowed=tuple(OPERATORS), change=IN_PLACE),
        "Threshold": Property("number", required=True, change=IN_PLACE),
        "TreatMissingData": Property(
            default="missing", allowed=tuple(MISSING_DATA), change=IN_PLACE
        ),
        "ActionsEnabled": Property("boolean", default=True, change=IN_PLACE),
        **dict.fromkeys(ACTIONS, Property("list", default=[], change=IN_PLACE)),
        **not_implemented("EvaluateLowSampleCountPercentile", "ExtendedStatistic", "Metrics"),
        **not_implemented("Tags", "ThresholdMetricId"),
    }
    attributes: ClassVar = {"Arn": "", "AlarmName": ""}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties and their consistency."""
        validated = super().validate_properties(values, location) | {"enabled": True}
        names = ("MetricName", "Unit", "Period", "EvaluationPeriods", "DatapointsToAlarm")
        metric, unit, period_s, periods, breaches = known = [validated[name] for name in names]
        if validated["Dimensions"] is not UNKNOWN and len(validated["Dimensions"]) != 1:
            raise TemplateFault("Dimensions must have exactly one entry", location)
        if has_unknown(known):
            return validated
        if period_s % 60 or period_s * periods > DAY_S:
            text = "Period must be a multiple of 60, and all periods may cover at most one day"
            raise TemplateFault(text, location)
        if (breaches or 0) > periods:
            raise TemplateFault("DatapointsToAlarm must not exceed EvaluationPeriods", location)
        if unit not in {None, METRICS[metric][1]}:
            raise TemplateFault(f"the Unit of {metric} is {METRICS[metric][1]}", location)
        return validated

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body for the Alarming API."""
        (dimension,) = properties["Dimensions"]
        label, value = "server_group", dimension["Value"]
        if dimension["Name"] == "InstanceId":
            label, value = "instance", (await resources.fetch(context.cloud, INSTANCE, value))["id"]
        actions = {
            field: [await _action_url(context, name, str(action)) for action in properties[name]]
            for name, field in ACTIONS.items()
            if properties["ActionsEnabled"]
        }
        return {
            **actions,
            "name": properties["AlarmName"] or context.generated_name(),
            "description": properties["AlarmDescription"] or properties["MetricName"],
            # As in AWS, a policy is triggered for as long as the alarm lasts, and a topic once.
            "repeat_actions": any(
                not url.startswith(TOPIC_PREFIX) for url in actions.get("alarm_actions", ())
            ),
            "type": self.alarm_type,
            "prometheus_rule": {
                "query": query_of(properties, label, value),
                "comparison_operator": "ge",
                "threshold": properties["DatapointsToAlarm"] or properties["EvaluationPeriods"],
            },
        }

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Verify that the alarm exists. Raises NotFound."""
        await self.show(context)
        return {}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the alarm's name and ARN."""
        name, region = (await self.show(context))["name"], context.service.region
        arn = f"arn:aws:cloudwatch:{region}:{context.stack['project_id']}:alarm:{name}"
        return {"AlarmName": name, "Arn": arn}

    def reference(self, row: ResourceRow) -> Any:
        """Return the alarm's name."""
        return row["attributes"].get("AlarmName")


async def _action_url(context: ResourceContext, name: str, action: str) -> str:
    """Convert a topic's ARN or a scaling policy's `Ref` to an action of the Alarming API."""
    if action.startswith(TOPIC_PREFIX):
        return await with_account_number(context, action)
    if action.startswith("arn:") or name != "AlarmActions":
        text = (
            f"The action {action[:200]} in {name} is not supported. Use an SNS topic, or a "
            "scaling policy in AlarmActions."
        )
        raise Refused("NotSupported", text)
    policy = await find_stack_resource(context, action, "AWS::AutoScaling::ScalingPolicy")
    return str(policy["attributes"]["AlarmUrl"])


RESOURCE_TYPES: dict[str, ResourceType] = {"AWS::CloudWatch::Alarm": MetricAlarm()}
