"""The CloudFormation template with roles, launch templates, alarms and a load balancer."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import openstack
import pytest
from botocore.exceptions import ClientError

from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from ringstack.services.orchestration.resources.aws import balancer
from tests.api.sdk_clients import aws_client
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud
from tests.support.services.iam_harness import document_of
from tests.support.tls_certificates import self_signed
from tests.system.cloud_files import credentials
from tests.system.guests import GUEST_TIMEOUT_S, host_is_up, wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore::PendingDeprecationWarning", "ignore::DeprecationWarning"),
]
TEMPLATE = Path(__file__).parents[3] / "docs" / "examples" / "web-service.yaml"
WAIT = {"StackName": "web", "WaiterConfig": {"Delay": 1, "MaxAttempts": 300}}
REQUIRED_TYPES = {
    *("AWS::EC2::LaunchTemplate", "AWS::EC2::NatGateway", "AWS::CloudWatch::Alarm"),
    *("AWS::IAM::Role", "AWS::IAM::InstanceProfile", "AWS::S3::BucketPolicy"),
    *balancer.RESOURCE_TYPES,
}
CERTIFICATES = {name: self_signed(f"{name}.test") for name in ("Certificate", "AdminCertificate")}
AVAILABLE = {"Name": "state", "Values": ["available"]}  # A deleted NAT gateway stays listed.
# A launch template version, both policies, a rule, a health check, the alarm, and a
# logical ID.
EDITS = {
    "  Sni:": "  RenamedSni:",
    "Period: 300\n      EvaluationPeriods: 2": "Period: 60\n      EvaluationPeriods: 1",
    "hostname > /run/www/index.html": "echo second > /run/www/index.html",
    '"s3:ListBucket"': '"s3:GetBucketLocation"',
    "${Assets.Arn}/*": "${Assets.Arn}/public/*",
    "Values: [/admin/*]": "Values: [/admin/*, /index.html]",
    "HealthCheckPath: /\n": "HealthCheckPath: /index.html\n",
}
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


class WebService:
    """The stack `web` and the clients that inspect it."""

    def __init__(self, cloud: RunningCloud) -> None:
        self.cloud = cloud
        self.api: Any = openstack.connect(
            **credentials(cloud), load_yaml_config=False, load_envvars=False
        )
        names = "cloudformation", "ec2", "iam", "s3"
        self.cfn, self.ec2, self.iam, self.s3 = (aws_client(cloud, name) for name in names)
        self.keys: dict[str, Any] = {}  # The key of each guest that has signalled, by resource.

    def inventory(self) -> dict[str, Any]:
        network, balancers = self.api.network, self.api.load_balancer
        listings = (
            *(self.api.compute.servers, self.api.block_storage.volumes, network.networks),
            *(network.subnets, network.routers, network.ports, network.ips),
            *(network.security_groups, balancers.load_balancers, balancers.pools),
        )
        return {listing.__name__: {item.id for item in listing()} for listing in listings} | {
            "alarms": self.alarms(),
            "buckets": self.s3.list_buckets()["Buckets"],
            "roles": self.iam.list_roles()["Roles"],
            "profiles": self.iam.list_instance_profiles()["InstanceProfiles"],
            "templates": self.ec2.describe_launch_templates()["LaunchTemplates"],
            "gateways": self.ec2.describe_internet_gateways()["InternetGateways"],
            "nat_gateways": self.ec2.describe_nat_gateways(Filters=[AVAILABLE])["NatGateways"],
            "route_tables": self.ec2.describe_route_tables()["RouteTables"],
        }

    def alarms(self) -> Any:
        url = self.api.session.get_endpoint(service_type="alarming")
        return self.api.session.get(f"{url}/v2/alarms").json()

    def describe(self) -> Any:
        return self.cfn.describe_stacks(StackName="web")["Stacks"][0]

    def output(self, name: str) -> str:
        outputs = self.describe()["Outputs"]
        return str(next(item["OutputValue"] for item in outputs if item["OutputKey"] == name))

    def physical_ids(self) -> dict[str, str]:
        resources = self.cfn.describe_stack_resources(StackName="web")["StackResources"]
        assert {item["ResourceType"] for item in resources} >= REQUIRED_TYPES
        return {item["LogicalResourceId"]: item["PhysicalResourceId"] for item in resources}

    def submit(self, action: str, template: str, **values: str) -> None:
        values |= {"SignalCommand": PRINT_SIGNAL, "InstanceType": "tiny"}
        secrets = self.cfn.describe_stack_resources(StackName="other")["StackResources"]
        values |= {item["LogicalResourceId"]: item["PhysicalResourceId"] for item in secrets}
        getattr(self.cfn, action)(
            StackName="web",
            Capabilities=["CAPABILITY_IAM"],
            TemplateBody=template,
            Parameters=[{"ParameterKey": key, "ParameterValue": values[key]} for key in values],
        )

    def wait_for(self, status: str) -> None:
        wait_until(lambda: "PROGRESS" not in self.describe()["StackStatus"], GUEST_TIMEOUT_S)
        assert (stack := self.describe())["StackStatus"] == status, stack["StackStatusReason"]

    def fetch(self, path: str) -> str:
        command = ("curl", "-fsm", "5", self.output("Url") + path)
        return self.cloud.run(*command, check=False).stdout.strip()

    def check_certificates(self) -> None:
        address = self.output("Url").split("/")[2]
        for name, certificate in CERTIFICATES.items():
            (trusted := self.cloud.data.parent / "trusted.pem").write_text(certificate.chain)
            options = "--cacert", str(trusted), "--resolve", f"{name}.test:443:{address}"
            assert self.cloud.run("curl", "-fsSm", "30", *options, f"https://{name}.test/").stdout

    def client(self, service: str, key: Any) -> Any:
        """Return a client that signs with a temporary key from IMDS or STS."""
        env, token = self.cloud.env, key.get("Token") or key["SessionToken"]
        url = env.get(f"AWS_ENDPOINT_URL_{service.upper()}", env["AWS_ENDPOINT_URL"])
        secrets = key["AccessKeyId"], key["SecretAccessKey"], token
        return boto3.Session(*secrets, env["AWS_DEFAULT_REGION"]).client(service, endpoint_url=url)

    def relay_signals(self) -> bool:
        """Send the signal of each guest that has booted. Return True once both have signalled."""
        stack = self.describe()
        assert stack["StackStatus"] == "CREATE_IN_PROGRESS", stack["StackStatusReason"]
        for server in self.api.compute.servers(status="ACTIVE"):
            match = SIGNAL.search(self.api.compute.get_server_console_output(server)["output"])
            if match is not None and match[1] not in self.keys:
                self.keys[match[1]] = json.loads(match[3])
                self.signal(match[1], match[2], server.id)
        return len(self.keys) == 2

    def signal(self, name: str, instance_id: str, server_id: str) -> None:
        """Signal as the instance, after role sessions that are named after it have failed to."""
        fields = {"StackName": "web", "LogicalResourceId": name, "UniqueId": instance_id}
        role_arn = self.iam.get_role(RoleName="impostor")["Role"]["Arn"]
        for session_name in (instance_id, server_id):
            sts = aws_client(self.cloud, "sts")
            key = sts.assume_role(RoleArn=role_arn, RoleSessionName=session_name)["Credentials"]
            with pytest.raises(ClientError, match="may only signal the stack to which it belongs"):
                self.client("cloudformation", key).signal_resource(**fields, Status="FAILURE")
        as_guest = self.client("cloudformation", self.keys[name])
        with pytest.raises(ClientError, match="AccessDenied"):
            as_guest.delete_stack(StackName="web")
        with pytest.raises(ClientError, match="AccessDenied"):
            as_guest.signal_resource(**fields | {"StackName": "other"}, Status="SUCCESS")
        as_guest.signal_resource(**fields, Status="SUCCESS")


def create(web: WebService) -> None:
    web.submit("create_stack", TEMPLATE.read_text())
    wait_until(web.relay_signals, 2 * GUEST_TIMEOUT_S)
    web.wait_for("CREATE_COMPLETE")
    wait_until(lambda: web.fetch("admin/") == "admin" and web.fetch("") != "", GUEST_TIMEOUT_S)
    web.check_certificates()
    asset = {"Bucket": web.output("Bucket"), "Key": "logo"}
    web.s3.put_object(**asset, Body=b"logo")
    as_guest = web.client("s3", web.keys["Admin"])
    assert as_guest.get_object(**asset)["Body"].read() == b"logo"
    assert as_guest.list_objects_v2(Bucket=asset["Bucket"])["KeyCount"] == 1
    web.s3.delete_object(**asset)


def edited_template() -> str:
    template = TEMPLATE.read_text()
    for old, new in EDITS.items():
        assert template.count(old) == 1
        template = template.replace(old, new)
    return template


def update(web: WebService) -> None:
    """Roll back a failed update, then apply one. Neither may replace a resource."""
    before, physical_ids, page = web.inventory(), web.physical_ids(), web.fetch("index.html")
    template, admin_id = edited_template(), physical_ids["Admin"]
    broken = (
        "  Broken:\n    Type: AWS::EC2::Subnet\n"
        "    DependsOn: [AdminRule, AssetsPolicy, HighCpu, RenamedSni]\n"
        "    Properties: {VpcId: !Ref Vpc, CidrBlock: 10.99.0.0/24}\nOutputs:"
    )
    web.submit("update_stack", template.replace("Outputs:", broken), Team="operations")
    web.wait_for("UPDATE_ROLLBACK_COMPLETE")
    assert web.inventory()["templates"] == before["templates"]
    assert web.api.compute.get_server(admin_id).metadata["team"] == "web"
    assert web.fetch("index.html") == page != ""
    web.check_certificates()

    web.submit("update_stack", template, Team="operations", CpuThreshold="900")
    web.wait_for("UPDATE_COMPLETE")
    del physical_ids["Sni"]
    assert web.physical_ids().items() > physical_ids.items()
    assert web.inventory()["servers"] == before["servers"]
    web.check_certificates()
    assert web.api.compute.get_server(admin_id).metadata["team"] == "operations"
    assert "> bool 900" in web.alarms()[0]["prometheus_rule"]["query"]
    assert (web.fetch("admin/"), web.fetch(""), web.fetch("index.html")) == ("admin", page, "")
    as_guest, bucket = web.client("s3", web.keys["Admin"]), web.output("Bucket")
    assert "/public/*" in web.s3.get_bucket_policy(Bucket=bucket)["Policy"]
    with pytest.raises(ClientError, match="AccessDenied"):
        as_guest.list_objects_v2(Bucket=bucket)


def scale_out(web: WebService) -> None:
    """Trigger the alarm. The new member must use the launch template's new version."""
    web.submit("update_stack", edited_template(), Team="operations", CpuThreshold="-1")
    wait_until(lambda: web.fetch("") == "second", 2 * GUEST_TIMEOUT_S)
    associations = web.ec2.describe_iam_instance_profile_associations()
    assert len(associations["IamInstanceProfileAssociations"]) == 3


def delete(web: WebService) -> None:
    bucket = web.output("Bucket")
    web.cfn.delete_stack(StackName="web")
    web.cfn.get_waiter("stack_delete_complete").wait(**WAIT)
    with pytest.raises(ClientError, match=r"InvalidAccessKeyId|InvalidToken"):
        web.client("s3", web.keys["Admin"]).list_objects_v2(Bucket=bucket)


def prepare(web: WebService) -> None:
    """Create a role that users can assume, and another stack that holds the certificates."""
    trust = document_of(Action="sts:AssumeRole", Principal={"AWS": web.api.current_project_id})
    web.iam.create_role(RoleName="impostor", AssumeRolePolicyDocument=trust)
    secrets = {
        name: {
            "Type": "OS::Barbican::Secret",
            "Properties": {
                "payload": base64.b64encode(certificate.bundle).decode(),
                "payload_content_encoding": "base64",
            },
        }
        for name, certificate in CERTIFICATES.items()
    }
    web.cfn.create_stack(StackName="other", TemplateBody=json.dumps({"Resources": secrets}))
    web.cfn.get_waiter("stack_create_complete").wait(**WAIT | {"StackName": "other"})


def test_template_is_created_updated_without_losing_an_instance_and_deleted(
    cloud: RunningCloud,
) -> None:
    web = WebService(cloud)
    prepare(web)
    before = web.inventory()
    create(web)
    update(web)
    scale_out(web)
    delete(web)
    assert web.inventory() == before
