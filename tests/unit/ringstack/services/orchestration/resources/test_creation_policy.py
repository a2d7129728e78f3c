"""Tests for `CreationPolicy` and `SignalResource`."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import urlencode

import pytest

from core.auth.identity import Identity
from ringstack.services.ec2.instance_metadata import PRINCIPAL
from ringstack.services.ec2.mapping.ids import INSTANCE
from tests.support.services.compute_harness import IMAGE, PROJECTS
from tests.support.services.orchestration_harness import OrchestrationHarness
from tests.unit.ringstack.services.orchestration.signed_requests import send_signed

WAIT = "AWS::CloudFormation::WaitCondition"
LAUNCH = {"ImageId": IMAGE, "InstanceType": "f1"}


def aws_resource(kind: str, **properties: Any) -> dict[str, Any]:
    return {"Type": kind, "Properties": properties}


def signalled(definition: dict[str, Any], **signal: Any) -> dict[str, Any]:
    return definition | {"CreationPolicy": {"ResourceSignal": {"Timeout": "PT1M", **signal}}}


def submit(harness: OrchestrationHarness, action: str, **resources: Any) -> dict[str, Any]:
    """Create or update the stack `one`, and run it until it has to wait."""
    harness.advance_clock(1)
    body = json.dumps({"Resources": resources})
    response = harness.aws(action, StackName="one", TemplateBody=body)
    for _ in range(4):
        harness.reconcile()
        harness.run_until_idle()
        harness.advance_clock(1)
    return response


def signal(
    harness: OrchestrationHarness, name: str, unique_id: str, status: str = "SUCCESS"
) -> str:
    """Send a signal, and return the error message or ""."""
    fields = {"LogicalResourceId": name, "UniqueId": unique_id, "Status": status}
    response = harness.aws("SignalResource", StackName="one", **fields)
    harness.reconcile()
    return str(response.get("Error", {}).get("Message", ""))


def status_of(harness: OrchestrationHarness) -> str:
    return str(harness.aws("DescribeStacks", StackName="one")["Stacks"][0]["StackStatus"])


def reasons(harness: OrchestrationHarness) -> list[str]:
    events = harness.aws("DescribeStackEvents", StackName="one")["StackEvents"]
    return [event["ResourceStatusReason"] for event in events]


def test_early_signals_count_and_duplicates_do_not(harness: OrchestrationHarness) -> None:
    second = signalled(aws_resource(WAIT), Count=2) | {"DependsOn": "First"}
    submit(harness, "CreateStack", First=signalled(aws_resource(WAIT)), Second=second)
    assert signal(harness, "Second", "a") == ""
    assert "already exists" in signal(harness, "Second", "a")
    assert "does not exist" in signal(harness, "Third", "a")
    assert (signal(harness, "First", "a"), status_of(harness)) == ("", "CREATE_IN_PROGRESS")
    assert (signal(harness, "Second", "b"), status_of(harness)) == ("", "CREATE_COMPLETE")
    assert "CREATE_COMPLETE state and cannot be signaled" in signal(harness, "Second", "c")


def test_failure_signal_rolls_back_without_waiting_for_others(
    harness: OrchestrationHarness,
) -> None:
    submit(harness, "CreateStack", **dict.fromkeys("AB", signalled(aws_resource(WAIT))))
    signal(harness, "A", "i-1", "FAILURE")
    assert status_of(harness) == "ROLLBACK_COMPLETE"
    assert "Received FAILURE signal with UniqueId i-1" in reasons(harness)


def test_only_an_instance_of_the_stack_signals_and_a_replacement_waits_again(
    harness: OrchestrationHarness,
) -> None:
    def call_as(server_id: str, action: str = "SignalResource", issuer: str = PRINCIPAL) -> int:
        instance_id = INSTANCE.ec2_id(server_id)
        identity = Identity(
            user_id="r",
            user_name=f"web/{instance_id}",
            project_id=PROJECTS["demo"],
            access_key=f"{server_id}/grant",
        )
        parent = Identity(user_id=issuer)
        harness.signers["role"] = ("secret", identity, ((),), "/web", "", 0, parent)  # type: ignore[assignment]
        fields = {"Action": action, "StackName": "one", "LogicalResourceId": "Vm"}
        fields |= {"UniqueId": instance_id, "Status": "SUCCESS", "ContentType": "JSON"}
        return send_signed(harness, "role", "secret", urlencode(fields).encode())

    submit(harness, "CreateStack", Vm=signalled(aws_resource("AWS::EC2::Instance", **LAUNCH)))
    server = harness.resources()["Vm"]["physical_resource_id"]
    assert status_of(harness) == "CREATE_IN_PROGRESS"
    assert call_as("0" * 32) == call_as(server, "DeleteStack") == 403
    assert call_as(server, issuer="caller-of-assume-role") == 403
    assert call_as(server) == 200
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"

    moved = aws_resource("AWS::EC2::Instance", **LAUNCH, AvailabilityZone="nova")
    submit(harness, "UpdateStack", Vm=signalled(moved))
    harness.finish()
    assert status_of(harness) == "UPDATE_ROLLBACK_COMPLETE"
    assert "Failed to receive 1 resource signal(s) within the specified duration" in reasons(
        harness
    )
    assert harness.resources()["Vm"]["physical_resource_id"] == server


@pytest.mark.parametrize(("percent", "status"), [(50, "CREATE"), (100, "ROLLBACK")])
def test_group_needs_its_percentage(
    harness: OrchestrationHarness, percent: int, status: str
) -> None:
    group = aws_resource(
        "AWS::AutoScaling::AutoScalingGroup",
        MinSize=0,
        MaxSize=2,
        LaunchConfigurationName={"Ref": "Launch"},
    )
    group = signalled(group, Count="2")
    group["CreationPolicy"]["AutoScalingCreationPolicy"] = {
        "MinSuccessfulInstancesPercent": percent
    }
    launch = aws_resource("AWS::AutoScaling::LaunchConfiguration", **LAUNCH)
    submit(harness, "CreateStack", Launch=launch, Group=group)
    assert signal(harness, "Group", "a") == signal(harness, "Group", "b", "FAILURE") == ""
    assert harness.wait_for_stack()["stack_status"] == f"{status}_COMPLETE"


@pytest.mark.parametrize(
    ("definition", "error"),
    [
        (signalled(aws_resource("AWS::S3::Bucket")), "not supported for AWS::S3::Bucket"),
        (signalled(aws_resource(WAIT), Timeout="PT13H"), "at most 12 hours"),
        (signalled(aws_resource(WAIT), Cuont=1), "Unknown Property Cuont"),
        (aws_resource(WAIT), "Property Handle not assigned"),
    ],
)
def test_invalid_policy_is_rejected(
    harness: OrchestrationHarness, definition: dict[str, Any], error: str
) -> None:
    assert error in submit(harness, "CreateStack", One=definition)["Error"]["Message"]
