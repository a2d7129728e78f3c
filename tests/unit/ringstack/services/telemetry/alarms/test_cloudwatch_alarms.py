"""Tests of `AWS::CloudWatch::Alarm` on the measurements of fake hosts."""

from __future__ import annotations

import json
from typing import Any

import pytest

from core.http.client import Reply
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.aws.alarm import MetricAlarm
from ringstack.services.telemetry.alarms import topic_action
from tests.support.services.alarm_definitions import metric_alarm
from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import resource, template_of
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.support.watched_metrics import WatchedMetrics
from tests.unit.ringstack.services.orchestration.templates import member_ids
from tests.unit.ringstack.services.telemetry.alarm_actions import HIGH
from tests.unit.ringstack.services.telemetry.measurements import host_of

GROUP = {"get_resource": "group"}
MEMBER = "AWS::AutoScaling::Instance"


def alarm(metric: str, statistic: str, threshold: int, **more: Any) -> dict[str, Any]:
    values = {"Namespace": "AWS/EC2", "MetricName": metric, "Statistic": statistic}
    values |= {"ComparisonOperator": "GreaterThanThreshold"}
    dimensions = [{"Name": "AutoScalingGroupName", "Value": GROUP}]
    numbers = {"Threshold": threshold, "Period": 60, "EvaluationPeriods": 3, "DatapointsToAlarm": 2}
    return resource("AWS::CloudWatch::Alarm", **values | numbers | more, Dimensions=dimensions)


def test_group_scales_on_the_load_of_its_members(harness: TelemetryHarness) -> None:
    """A fake guest reads one block each second."""
    launch = {"LaunchConfigurationName": {"get_resource": "launch"}}
    policy = {"AdjustmentType": "ChangeInCapacity", "ScalingAdjustment": 1}
    stack = harness.create(
        template_of(
            launch=resource(
                "AWS::AutoScaling::LaunchConfiguration", ImageId=IMAGE, InstanceType="f1"
            ),
            group=resource("AWS::AutoScaling::AutoScalingGroup", MinSize=1, MaxSize=2, **launch),
            up=resource("AWS::AutoScaling::ScalingPolicy", AutoScalingGroupName=GROUP, **policy),
            cpu=alarm(
                "CPUUtilization",
                "Average",
                50,
                AlarmName="cpu",
                AlarmActions=[{"get_resource": "up"}],
            ),
            some=alarm("DiskReadOps", "Sum", 50, AlarmName="some"),
            many=alarm("DiskReadOps", "Sum", 70, AlarmName="many"),
        )
    )
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    (member,) = member_ids(harness, MEMBER)
    host = host_of(harness, member)
    harness.fakes[host].machines[member].load = 0.9
    for _ in range(6):
        harness.measure(host)
    harness.evaluate_alarms()
    states = {each["name"]: each["state"] for each in harness.alarming("GET", "/v2/alarms").body}
    assert states == {"cpu": "alarm", "some": "alarm", "many": "ok"}
    harness.finish()
    assert len(member_ids(harness, MEMBER)) == 2
    assert harness.delete() == "DELETE_COMPLETE"
    assert harness.alarming("GET", "/v2/alarms").body == []


@pytest.mark.parametrize(
    ("name", "value"),
    [("MetricName", "StatusCheckFailed"), ("Namespace", "AWS/RDS"), ("Statistic", "SampleCount")],
)
def test_unsupported_values_are_rejected_by_name(name: str, value: str) -> None:
    properties = alarm("CPUUtilization", "Average", 1, **{name: value})["properties"]
    with pytest.raises(TemplateFault, match=value):
        MetricAlarm().validate_properties(properties, "alarm")


def test_topic_receives_only_state_changes(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    published = []

    class Queues:
        async def call(self, path: str, body: Any = None, *, timeout_s: float = 0) -> Reply:
            published.append(body)
            return Reply(200, {}, b"{}")

    object.__setattr__(harness.meterd, "queues", Queues())
    try:
        arn = "arn:aws:sns:RegionOne:123456789012:ops"
        harness.create_alarm(metric_alarm(alarm_actions=[arn], repeat_actions=True))
        metrics.values = HIGH
        harness.evaluate_alarms()
        harness.evaluate_alarms()
    finally:
        object.__setattr__(harness.meterd, "queues", None)
    (events,) = published
    assert (events.arn, events.sender) == (arn, (topic_action.SERVICE, 'ALARM: "busy"'))
    assert json.loads(events.bodies[0])["OldStateValue"] == "INSUFFICIENT_DATA"
