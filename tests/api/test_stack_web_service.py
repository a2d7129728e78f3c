"""The CloudFormation template with roles, launch templates, alarms and a load balancer."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError

from cli.cloud import compute_prerequisites
from cli.guest import image as guest_image
from tests.api.test_stack_queues import aws_client
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud
from tests.system.test_servers import GUEST_TIMEOUT_S, host_is_up, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.long]
TEMPLATE = Path(__file__).parents[2] / "docs" / "examples" / "web-service.yaml"
WAIT = {"StackName": "web", "WaiterConfig": {"Delay": 1, "MaxAttempts": 300}}
LISTINGS = ("server", "network", "subnet", "router", "port", "floating ip", "security group")
# The small guest has no cfn-signal. This function prints its arguments and the instance's key on
# the console, and the test sends the signal with that key.
PRINT_SIGNAL = (
    "report() { m=http://169.254.169.254/latest/meta-data; "
    'echo "SIGNAL $2 $6 $(wget -qO- $m/instance-id) '
    "$(wget -qO- $m/iam/security-credentials/$8 | tr -d ' \\n') END\" > /dev/console; }; report"
)
SIGNAL = re.compile(r"SIGNAL 0 (\w+) (i-\w+) (\{.*\}) END")


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[RunningCloud]:
    with tool_install.install_lock():
        compute_prerequisites.install()
        guest_image.install_tools()
    running = RunningCloud(tmp_path / "data")
    running.up(guests=True)
    try:
        wait_until(lambda: host_is_up(running))
        yield running
    finally:
        running.end()


def openstack(cloud: RunningCloud, command: str) -> str:
    return str(cloud.run("openstack", *command.split()).stdout)


def inventory(cloud: RunningCloud) -> dict[str, Any]:
    listed = {
        kind: sorted(openstack(cloud, f"{kind} list -f value -c ID").split()) for kind in LISTINGS
    }
    iam = aws_client(cloud, "iam")
    return listed | {
        "alarms": openstack(cloud, "alarm list -f value"),
        "buckets": aws_client(cloud, "s3").list_buckets()["Buckets"],
        "roles": iam.list_roles()["Roles"],
        "profiles": iam.list_instance_profiles()["InstanceProfiles"],
        "templates": aws_client(cloud, "ec2").describe_launch_templates()["LaunchTemplates"],
    }


def relay_signals(cloud: RunningCloud, sent: dict[str, Any]) -> bool:
    """Send the signal of each guest that has booted. Return True once both have signalled."""
    (stack,) = aws_client(cloud, "cloudformation").describe_stacks(StackName="web")["Stacks"]
    assert stack["StackStatus"] == "CREATE_IN_PROGRESS", stack["StackStatusReason"]
    for server in openstack(cloud, "server list --status ACTIVE -f value -c ID").split():
        match = SIGNAL.search(openstack(cloud, f"console log show {server}"))
        if match is None or match[1] in sent:
            continue
        key = json.loads(match[3])
        sent[match[1]] = session = boto3.Session(
            key["AccessKeyId"], key["SecretAccessKey"], key["Token"], cloud.env["AWS_REGION"]
        )
        url = cloud.env["AWS_ENDPOINT_URL_CLOUDFORMATION"]
        as_guest = session.client("cloudformation", endpoint_url=url)
        with pytest.raises(ClientError, match="AccessDenied"):
            as_guest.delete_stack(StackName="web")
        as_guest.signal_resource(
            StackName="web", LogicalResourceId=match[1], UniqueId=match[2], Status="SUCCESS"
        )
    return len(sent) == 2


def test_template_is_created_updated_without_losing_an_instance_and_deleted(
    cloud: RunningCloud,
) -> None:
    def parameters(**values: str) -> list[dict[str, str]]:
        values |= {"SignalCommand": PRINT_SIGNAL, "InstanceType": "tiny"}
        return [{"ParameterKey": key, "ParameterValue": value} for key, value in values.items()]

    def fetch(path: str) -> str:
        command = ("curl", "-fsm", "5", outputs["Url"] + path)
        return str(cloud.run(*command, check=False).stdout.strip())

    before, cfn, s3 = inventory(cloud), aws_client(cloud, "cloudformation"), aws_client(cloud, "s3")
    common = {"StackName": "web", "Capabilities": ["CAPABILITY_IAM"]}
    cfn.create_stack(**common, TemplateBody=TEMPLATE.read_text(), Parameters=parameters())
    sessions: dict[str, Any] = {}
    wait_until(lambda: relay_signals(cloud, sessions), 2 * GUEST_TIMEOUT_S)
    cfn.get_waiter("stack_create_complete").wait(**WAIT)
    (stack,) = cfn.describe_stacks(StackName="web")["Stacks"]
    outputs = {output["OutputKey"]: output["OutputValue"] for output in stack["Outputs"]}
    wait_until(lambda: fetch("admin/") == "admin" and fetch("") != "", GUEST_TIMEOUT_S)

    asset = {"Bucket": outputs["Bucket"], "Key": "logo"}
    s3.put_object(**asset, Body=b"logo")
    as_guest = sessions["Admin"].client("s3", endpoint_url=cloud.env["AWS_ENDPOINT_URL"])
    assert as_guest.get_object(**asset)["Body"].read() == b"logo"
    s3.delete_object(**asset)

    created = inventory(cloud)
    changed = parameters(Team="operations", CpuThreshold="90")
    cfn.update_stack(**common, UsePreviousTemplate=True, Parameters=changed)
    cfn.get_waiter("stack_update_complete").wait(**WAIT)
    assert inventory(cloud)["server"] == created["server"]
    assert "operations" in openstack(cloud, f"server show {outputs['AdminInstance']} -f json")
    assert fetch("admin/") == "admin"

    cfn.delete_stack(StackName="web")
    cfn.get_waiter("stack_delete_complete").wait(**WAIT)
    assert inventory(cloud) == before
