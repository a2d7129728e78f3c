"""Tests for CloudFormation templates and the query API, driven by botocore."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from core.api.query_protocol import QueryFault, fields, nested
from core.auth.identity import Identity
from ringstack.services.ec2.mapping.instance_types import matching_flavor
from ringstack.services.orchestration.cloudformation.api import CloudFormation
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.definition import ResolvedTemplate, StackDefinition
from ringstack.services.orchestration.template.hot import load_document
from ringstack.services.orchestration.template.resolver import UNKNOWN
from tests.support.services.compute_harness import IMAGE, PROJECTS
from tests.support.services.orchestration_harness import OrchestrationHarness, store_template
from tests.unit.ringstack.services.orchestration.signed_requests import send_signed

PSEUDO_PARAMETERS = {"OS::stack_name": "s", "OS::stack_id": "i", "OS::project_id": "p"}
ONE_RESOURCE = {"One": {"Type": "OS::Heat::TestResource"}}

VPC_TEMPLATE = f"""
AWSTemplateFormatVersion: 2010-09-09
Description: a server in a network of its own
Parameters:
  Range: {{Type: String, Default: 10.30.0.0/16}}
  Size: {{Type: Number, Default: 1, MinValue: 1}}
Mappings:
  Types:
    small: {{type: f1}}
Resources:
  Vpc:
    Type: AWS::EC2::VPC
    Properties: {{CidrBlock: !Ref Range, Tags: [{{Key: Name, Value: !Sub \
"${{AWS::StackName}}-vpc"}}]}}
  Gateway: {{Type: AWS::EC2::InternetGateway}}
  Attached:
    Type: AWS::EC2::VPCGatewayAttachment
    Properties: {{VpcId: !Ref Vpc, InternetGatewayId: !Ref Gateway}}
  Subnet:
    Type: AWS::EC2::Subnet
    DependsOn: Attached
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Select [1, !Cidr [!GetAtt Vpc.CidrBlock, 4, 8]]
      AvailabilityZone: !Select [1, !GetAZs ""]
      MapPublicIpOnLaunch: true
  Routes:
    Type: AWS::EC2::RouteTable
    Properties: {{VpcId: !Ref Vpc}}
  Out:
    Type: AWS::EC2::Route
    DependsOn: Attached
    Properties:
      {{RouteTableId: !Ref Routes, DestinationCidrBlock: 0.0.0.0/0, GatewayId: !Ref Gateway}}
  Routed:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {{SubnetId: !Ref Subnet, RouteTableId: !Ref Routes}}
  Web:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: web
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {{IpProtocol: tcp, FromPort: 80, ToPort: 80, CidrIp: 0.0.0.0/0}}
  Disk:
    Type: AWS::EC2::Volume
    Properties: {{Size: !Ref Size, VolumeType: gp3, AvailabilityZone: !GetAtt \
Server.AvailabilityZone}}
  Server:
    Type: AWS::EC2::Instance
    Properties:
      ImageId: {IMAGE}
      InstanceType: !FindInMap [Types, small, type]
      SubnetId: !Ref Subnet
      SecurityGroupIds: [!Ref Web]
      UserData: {{Fn::Base64: "#!/bin/sh\\necho hello"}}
  Plug:
    Type: AWS::EC2::VolumeAttachment
    Properties: {{InstanceId: !Ref Server, VolumeId: !Ref Disk, Device: /dev/vdb}}
Outputs:
  Inside: {{Value: !GetAtt Server.PrivateIp}}
  Outside: {{Value: !GetAtt Server.PublicIp, Export: {{Name: !Sub "${{AWS::StackName}}-address"}}}}
"""


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[OrchestrationHarness]:
    harness = OrchestrationHarness(tmp_path)
    yield harness
    harness.close()


def resolve(value: Any, **template: Any) -> Any:
    """Resolve a value, or a YAML string, in a minimal CloudFormation template."""
    if isinstance(value, str):
        value = load_document(f"value: {value}")["value"]
    raw = {"AWSTemplateFormatVersion": "2010-09-09", "Resources": ONE_RESOURCE, **template}
    return ResolvedTemplate(StackDefinition(raw, region="here"), PSEUDO_PARAMETERS).value(
        value, "here"
    )


@pytest.mark.parametrize(
    ("value", "answer"),
    [
        ("!Ref AWS::Region", "here"),
        ("!Ref AWS::AccountId", "p"),
        ("!Sub 'a-${AWS::StackName}-${!kept}'", "a-s-${kept}"),
        ("!Sub ['${a}/${b}', {a: 1, b: true}]", "1/true"),
        ("!Join [',', [a, 1, !Ref AWS::StackName]]", "a,1,s"),
        ("!Select ['1', [a, b]]", "b"),
        ("!Select [2, !GetAZs '']", "nova"),
        ("!Split ['.', a.b.c]", ["a", "b", "c"]),
        ("{Fn::Base64: héllo}", "aMOpbGxv"),
        ("!Cidr [10.0.0.0/16, 2, 8]", ["10.0.0.0/24", "10.0.1.0/24"]),
        ("!If [Yes, a, b]", "a"),
        ("[!If [No, a, !Ref AWS::NoValue], c]", ["c"]),
        ("{a: !If [No, a, !Ref AWS::NoValue], b: c}", {"b": "c"}),
        ("!FindInMap [Map, here, size]", 3),
        ("!Ref One", UNKNOWN),
        ("!Sub 'x${One.output}'", UNKNOWN),
        ("{Fn::Replace: [{x: y}, axa]}", "aya"),
        ("{Fn::ResourceFacade: UpdatePolicy}", None),
    ],
)
def test_functions_match_aws_documentation(value: str, answer: Any) -> None:
    conditions = {
        "Yes": {"Fn::Equals": ["1", 1]},
        "No": {"Fn::Not": [{"Condition": "Yes"}]},
    }
    mappings = {"Map": {"here": {"size": 3}}}
    assert resolve(value, Conditions=conditions, Mappings=mappings) == answer


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ("!Select [3, [a]]", "no value at 3"),
        ("!FindInMap [Map, a, b]", "no mapping"),
        ("!ImportValue away", "No export named away found."),
        ("!Cidr [10.0.0.0/30, 9, 1]", "too small for the requested number"),
        ("!Transform {Name: AWS::Include}", "not supported"),
        ("!Joyn [a, [b]]", "Fn::Joyn"),
    ],
)
def test_invalid_function_calls_are_rejected(value: str, error: str) -> None:
    with pytest.raises(TemplateFault, match=error):
        resolve(value)


@pytest.mark.parametrize(
    ("template", "error"),
    [
        ({"Resources": {}}, "At least one Resources member"),
        ({"Resources": {"a-b": {"Type": "x"}}}, "non alphanumeric"),
        (
            {"Resources": ONE_RESOURCE, "Transform": "AWS::Serverless-2016-10-31"},
            "Transform is not supported",
        ),
        ({"Resources": ONE_RESOURCE, "Resource": {}}, "did you mean Resources"),
        ({"Resources": {"A": {"Type": "x", "Properties": {"a": {"Ref": "B"}}}}}, '"B"'),
        ({"Resources": {"A": {"Type": "x", "CreationPolicy": 1}}}, "CreationPolicy"),
    ],
)
def test_invalid_template_error_gives_the_reason(template: dict[str, Any], error: str) -> None:
    with pytest.raises(TemplateFault, match=error):
        ResolvedTemplate(StackDefinition(template), PSEUDO_PARAMETERS)


def test_openstack_resources_accept_heat_style_names() -> None:
    """AWS allows only letters and digits in resource names."""
    template = {"AWSTemplateFormatVersion": "2010-09-09"}
    template |= {"Resources": {"the_net": {"Type": "OS::Neutron::Net"}}}
    assert list(ResolvedTemplate(StackDefinition(template), PSEUDO_PARAMETERS).resources) == [
        "the_net"
    ]


def test_instance_with_vpc_and_volume_lifecycle(harness: OrchestrationHarness) -> None:
    """The stack is created, updated and deleted, and leaves nothing behind."""
    external = {"name": "outer", "router:external": True}
    network = harness.admin("POST", "/networks", {"network": external}, prefix="/network/v2.0").body
    subnet = {"network_id": network["network"]["id"], "cidr": "203.0.113.0/24", "ip_version": 4}
    harness.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    created = harness.aws("CreateStack", StackName="web", TemplateBody=VPC_TEMPLATE)
    assert created["StackId"].startswith("arn:aws:cloudformation:"), created
    harness.finish()
    (stack,) = harness.aws("DescribeStacks", StackName="web")["Stacks"]
    assert stack["StackStatus"] == "CREATE_COMPLETE", stack["StackStatusReason"]
    outputs = {output["OutputKey"]: output for output in stack["Outputs"]}
    assert outputs["Inside"]["OutputValue"].startswith("10.30.1.")
    assert outputs["Outside"]["ExportName"] == "web-address"
    assert outputs["Outside"]["OutputValue"]
    before = harness.resources("web")
    grown = [{"ParameterKey": "Size", "ParameterValue": "2"}]
    harness.aws("UpdateStack", StackName="web", UsePreviousTemplate=True, Parameters=grown)
    harness.finish()
    after = harness.resources("web")
    assert {row["resource_status"] for row in after.values()} <= {
        "CREATE_COMPLETE",
        "UPDATE_COMPLETE",
    }
    assert after["Disk"]["physical_resource_id"] == before["Disk"]["physical_resource_id"]
    again = harness.aws("UpdateStack", StackName="web", UsePreviousTemplate=True, Parameters=grown)
    assert again["Error"]["Message"] == "No updates are to be performed."
    harness.aws("DeleteStack", StackName=created["StackId"])
    harness.finish()
    (deleted,) = harness.aws("DescribeStacks", StackName=created["StackId"])["Stacks"]
    assert deleted["StackStatus"] == "DELETE_COMPLETE", deleted
    error = harness.aws("DescribeStacks", StackName="web")["Error"]
    assert error["Message"] == "Stack with id web does not exist"
    for path, key in (
        ("/ports", "ports"),
        ("/routers", "routers"),
        ("/floatingips", "floatingips"),
    ):
        remaining = harness.call("GET", path, prefix="/network/v2.0").body[key]
        assert [
            item for item in remaining if item["name" if key != "floatingips" else "id"] != ""
        ] == []


def test_elastic_ip_gets_its_tags_at_creation_and_update(harness: OrchestrationHarness) -> None:
    external = {"name": "outer", "router:external": True}
    network = harness.admin("POST", "/networks", {"network": external}, prefix="/network/v2.0").body
    subnet = {"network_id": network["network"]["id"], "cidr": "203.0.113.0/24", "ip_version": 4}
    harness.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
    for action, team in (("CreateStack", "web"), ("UpdateStack", "mail")):
        address = {
            "Type": "AWS::EC2::EIP",
            "Properties": {"Tags": [{"Key": "team", "Value": team}]},
        }
        harness.aws(
            action, StackName="one", TemplateBody=json.dumps({"Resources": {"Ip": address}})
        )
        harness.finish()
        response = harness.call("GET", "/floatingips", prefix="/network/v2.0").body
        assert [floating_ip["tags"] for floating_ip in response["floatingips"]] == [
            [f"team={team}"]
        ]


def test_scaling_policy_grows_instance_group(harness: OrchestrationHarness) -> None:
    """Instances use the VPC's subnets in turn, and security groups are given by ID."""
    template = f"""
Resources:
  Vpc: {{Type: AWS::EC2::VPC, Properties: {{CidrBlock: 10.30.0.0/16}}}}
  One: {{Type: AWS::EC2::Subnet, Properties: {{VpcId: !Ref Vpc, CidrBlock: 10.30.1.0/24}}}}
  Two: {{Type: AWS::EC2::Subnet, Properties: {{VpcId: !Ref Vpc, CidrBlock: 10.30.2.0/24}}}}
  Open: {{Type: AWS::EC2::SecurityGroup, Properties: {{GroupDescription: open}}}}
  Launch:
    Type: AWS::AutoScaling::LaunchConfiguration
    Properties: {{ImageId: {IMAGE}, InstanceType: f1, SecurityGroups: [!Ref Open]}}
  Group:
    Type: AWS::AutoScaling::AutoScalingGroup
    Properties:
      MinSize: "1"
      MaxSize: "3"
      LaunchConfigurationName: !Ref Launch
      VPCZoneIdentifier: [!Ref One, !Ref Two]
  More:
    Type: AWS::AutoScaling::ScalingPolicy
    Properties:
      {{AutoScalingGroupName: !Ref Group, AdjustmentType: ChangeInCapacity, ScalingAdjustment: 1}}
Outputs:
  Url: {{Value: !GetAtt More.AlarmUrl}}
"""
    harness.aws("CreateStack", StackName="group", TemplateBody=template, DisableRollback=True)
    harness.finish()
    (stack,) = harness.aws("DescribeStacks")["Stacks"]
    assert stack["StackStatus"] == "CREATE_COMPLETE", stack["StackStatusReason"]
    path = stack["Outputs"][0]["OutputValue"].removeprefix("http://169.254.169.254")
    assert harness.call("POST", path, {}, who=None, prefix="/orchestration").status == 200
    harness.finish()
    servers = harness.call("GET", "/servers/detail").body["servers"]
    addresses = sorted(
        entry["addr"]
        for row in servers
        for entries in row["addresses"].values()
        for entry in entries
    )
    assert [address.rpartition(".")[0] for address in addresses] == ["10.30.1", "10.30.2"]
    harness.aws("DeleteStack", StackName="group")
    harness.finish()
    assert harness.aws("DescribeStacks")["Stacks"] == []


def test_aws_instance_types_map_to_flavors() -> None:
    """A type maps to the flavor of that name, or the smallest with enough memory."""
    flavors = [
        {"id": str(ram), "name": f"f{ram}", "ram": ram, "vcpus": 1, "disk": 1}
        for ram in (512, 2048, 4096, 65536)
    ]
    expected = {"f2048": "2048", "t2.micro": "2048", "m5.medium": "4096", "m5.4xlarge": "65536"}
    assert {name: (matching_flavor(flavors, name) or {})["id"] for name in expected} == expected
    for name in ("t2.gigantic", "micro", "m5.²xlarge", "m5.99xlarge"):
        assert matching_flavor(flavors, name) is None


def simple_template(value: str, **resources: Any) -> str:
    """Return a template with a single test resource."""
    definition = {"Type": "OS::Heat::TestResource", "Properties": {"value": value}}
    return str({"Resources": {"One": definition, **resources}}).replace("'", '"')


def test_deploy_with_and_without_changes(harness: OrchestrationHarness) -> None:
    """The calls are those of `aws cloudformation deploy`."""

    def deploy(kind: str, template: str) -> dict[str, Any]:
        harness.aws(
            "CreateChangeSet",
            StackName="one",
            ChangeSetName="set",
            ChangeSetType=kind,
            TemplateBody=template,
            Capabilities=["CAPABILITY_IAM"],
        )
        return harness.aws("DescribeChangeSet", ChangeSetName="set", StackName="one")

    first = deploy("CREATE", simple_template("a"))
    assert (first["Status"], first["ExecutionStatus"]) == ("CREATE_COMPLETE", "AVAILABLE")
    assert first["Changes"][0]["ResourceChange"]["Action"] == "Add"
    (stack,) = harness.aws("DescribeStacks")["Stacks"]
    assert stack["StackStatus"] == "REVIEW_IN_PROGRESS"
    harness.aws("ExecuteChangeSet", ChangeSetName=first["ChangeSetId"])
    harness.finish()
    assert harness.aws("DescribeStacks")["Stacks"][0]["StackStatus"] == "CREATE_COMPLETE"
    same = deploy("UPDATE", simple_template("a"))
    assert same["Status"] == "FAILED"
    assert "didn't contain changes" in same["StatusReason"]
    rejected = harness.aws("ExecuteChangeSet", ChangeSetName="set", StackName="one")
    assert rejected["Error"]["Code"] == "InvalidChangeSetStatus"
    other = deploy("UPDATE", simple_template("b"))["Changes"][0]["ResourceChange"]
    assert (other["Action"], other["Replacement"]) == ("Modify", "False")
    harness.aws("ExecuteChangeSet", ChangeSetName="set", StackName="one")
    harness.finish()
    assert harness.aws("DescribeStacks")["Stacks"][0]["StackStatus"] == "UPDATE_COMPLETE"
    events = harness.aws("DescribeStackEvents", StackName="one")["StackEvents"]
    assert events[0]["ResourceStatus"] == "UPDATE_COMPLETE"


def test_stacks_import_exports_of_other_stacks(harness: OrchestrationHarness) -> None:
    """An export name has one owner and cannot be removed while it is imported."""
    exporting = """
Resources: {One: {Type: "OS::Heat::TestResource", Properties: {value: x}}}
Outputs: {Told: {Value: !GetAtt One.output, Export: {Name: shared}}}
"""
    importing = """
Resources: {One: {Type: "OS::Heat::TestResource", Properties: {value: !ImportValue shared}}}
Outputs: {Got: {Value: !GetAtt One.output}}
"""
    missing = harness.aws("CreateStack", StackName="early", TemplateBody=importing)
    assert "No export named shared found." in missing["Error"]["Message"]
    for name, template in (("owner", exporting), ("user", importing), ("rival", exporting)):
        harness.aws("CreateStack", StackName=name, TemplateBody=template, DisableRollback=True)
        harness.finish()
    stacks_by_name = {
        stack["StackName"]: stack for stack in harness.aws("DescribeStacks")["Stacks"]
    }
    assert stacks_by_name["user"]["Outputs"][0]["OutputValue"] == "x"
    assert stacks_by_name["rival"]["StackStatus"] == "CREATE_FAILED"
    assert "already exported" in stacks_by_name["rival"]["StackStatusReason"]
    assert harness.aws("ListExports")["Exports"][0]["Name"] == "shared"
    assert harness.aws("ListImports", ExportName="shared")["Imports"] == ["user"]
    change_set = {"StackName": "looked", "ChangeSetName": "set", "ChangeSetType": "CREATE"}
    assert "Error" not in harness.aws("CreateChangeSet", **change_set, TemplateBody=importing)
    assert "in use by user" in harness.aws("DeleteStack", StackName="owner")["Error"]["Message"]
    changed = harness.aws("UpdateStack", StackName="owner", TemplateBody=simple_template("y"))
    assert "in use by user" in changed["Error"]["Message"]
    harness.aws("DeleteStack", StackName="user")
    harness.finish()
    assert "Error" not in harness.aws("DeleteStack", StackName="owner")


# Actions that return an empty list to another tenant.
LIST_ACTIONS = {"DescribeStacks", "ListExports", "ListStacks"}
TENANT_LOCAL_ACTIONS = {
    "CreateStack",
    "GetTemplateSummary",
    "ListImports",
    "ValidateTemplate",
}  # Actions that cannot refer to another tenant's data.


def test_other_tenants_cannot_access_a_stack(harness: OrchestrationHarness) -> None:
    """No action finds the stack by name or ID, and readers cannot change it."""
    exporting = (
        simple_template("a")[:-1] + ', "Outputs": {"O": {"Value": "x", "Export": {"Name": "e"}}}}'
    )
    stack_id = harness.aws("CreateStack", StackName="one", TemplateBody=exporting)["StackId"]
    harness.finish()
    physical_id = harness.resources()["One"]["physical_resource_id"]
    change = {"ChangeSetName": "set", "TemplateBody": simple_template("b")}
    change_set_id = harness.aws("CreateChangeSet", StackName="one", **change)["Id"]
    foreign: dict[str, dict[str, Any]] = {
        "CancelUpdateStack": {"StackName": stack_id},
        "CreateChangeSet": {"StackName": stack_id, **change},
        "DeleteChangeSet": {"ChangeSetName": change_set_id},
        "DeleteStack": {"StackName": stack_id},
        "DescribeChangeSet": {"ChangeSetName": change_set_id},
        "DescribeStackEvents": {"StackName": stack_id},
        "DescribeStackResource": {"StackName": stack_id, "LogicalResourceId": "One"},
        "DescribeStackResources": {"PhysicalResourceId": physical_id},
        "DescribeStacks": {"StackName": stack_id},
        "ExecuteChangeSet": {"ChangeSetName": change_set_id},
        "GetTemplate": {"ChangeSetName": change_set_id},
        "GetTemplateSummary": {"StackName": stack_id},
        "ListChangeSets": {"StackName": stack_id},
        "ListStackResources": {"StackName": stack_id},
        "SignalResource": {
            "StackName": stack_id,
            "LogicalResourceId": "One",
            "UniqueId": "a",
            "Status": "FAILURE",
        },
        "UpdateStack": {"StackName": stack_id, "TemplateBody": simple_template("c")},
    }
    operations = CloudFormation(harness.stackd).operations
    assert operations.keys() == foreign.keys() | LIST_ACTIONS | TENANT_LOCAL_ACTIONS
    for action, arguments in foreign.items():
        response = harness.aws(action, who="other", **arguments)
        assert "Error" in response or action == "DeleteStack", (
            action
        )  # Deleting a stack that is not found succeeds.
    for action in LIST_ACTIONS:
        response = harness.aws(action, who="other")
        assert not any(response.get(name) for name in ("Exports", "Stacks", "StackSummaries"))
    assert harness.show_stack()["stack_status"] == "CREATE_COMPLETE"
    secret = "http://169.254.169.254/signal/x/rsw1.c2VjcmV0"
    harness.aws("CreateStack", StackName="two", TemplateBody=simple_template(secret))
    for caller, is_visible in (("demo", True), ("demo:reader", False)):
        assert (
            secret in str(harness.aws("GetTemplate", who=caller, StackName="two"))
        ) == is_visible
    for action, arguments in foreign.items():
        if action.startswith(("Cancel", "Create", "Delete", "Execute", "Signal", "Update")):
            rejected = harness.aws(action, who="demo:reader", **arguments)
            assert rejected["Error"]["Code"] == "AccessDenied", action


@pytest.mark.parametrize(
    ("text", "answer"),
    [
        ("A.member.2.K=b&A.member.1.K=a", {"A": [{"K": "a"}, {"K": "b"}]}),
        ("A.member.10=c&A.member.9=b", {"A": ["b", "c"]}),
        ("A=&B=%C3%A9", {"A": "", "B": "é"}),
        (f"A.member.{'9' * 5000}=x", {"A": {"member": {"9" * 5000: "x"}}}),
    ],
)
def test_query_parameters_are_parsed_into_objects(text: str, answer: dict[str, Any]) -> None:
    assert nested(fields(text)) == answer


@pytest.mark.parametrize("text", ["A=%ff", "A.B=1&A=2", "A=1&A.B=2", ".".join("a" * 20) + "=1"])
def test_malformed_query_parameters_are_rejected(text: str) -> None:
    with pytest.raises(QueryFault):
        nested(fields(text))


def test_sigv4_signature_grants_the_same_access_as_a_token(harness: OrchestrationHarness) -> None:
    project = PROJECTS["demo"]
    owner = Identity(user_id="u", project_id=project, roles=("member", "reader"))
    harness.signers["KEY"] = ("secret", owner)
    harness.signers["NARROW"] = ("secret", msgspec.structs.replace(owner, access_limited=True))
    body = b"Action=ListStacks&Version=2010-05-15"
    assert send_signed(harness, "KEY", "secret", body) == 200
    # The query string is not signed.
    assert send_signed(harness, "KEY", "secret", body, "NextToken=x") == 400
    for access, secret in (("KEY", "other"), ("AWAY", "secret"), ("NARROW", "secret")):
        assert send_signed(harness, access, secret, body) == 403


def test_nested_stack_loads_its_template_from_url(harness: OrchestrationHarness) -> None:
    """A new URL updates the nested stack in place, and its outputs are readable."""

    def inner(word: str) -> bytes:
        inner_outputs = {"Word": {"Value": {"Fn::Join": ["", [word, {"Ref": "More"}]]}}}
        template = {"Parameters": {"More": {"Type": "String"}}, "Outputs": inner_outputs}
        template["Resources"] = {"One": {"Type": "OS::Heat::RandomString"}}
        return json.dumps(template).encode()

    def outer(name: str) -> dict[str, Any]:
        properties = {"TemplateURL": f"http://cloud.test:8080/demo-box/{name}"}
        nested_stack = {"Type": "AWS::CloudFormation::Stack", "Properties": properties}
        properties |= {"Parameters": {"More": "!"}, "TimeoutInMinutes": 5}
        outputs = {"Told": {"Value": {"Fn::GetAtt": ["Inner", "Outputs.Word"]}}}
        return {"Resources": {"Inner": nested_stack}, "Outputs": outputs}

    names = ("first", "second")
    for name in names:
        store_template(harness, "demo", inner(name), name)
    harness.create(outer("first"))
    before = harness.resources()["Inner"]["physical_resource_id"]
    assert harness.outputs() == {"Told": "first!"}
    stack = harness.change(outer("second"))
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    assert harness.outputs() == {"Told": "second!"}
    assert harness.resources()["Inner"]["physical_resource_id"] == before
    assert "there is no object" in harness.create(outer("third"), "two")["stack_status_reason"]
    for path in (*(f"/demo-box/{name}" for name in names), "/demo-box"):
        harness.run(harness.objects.call_as_member(PROJECTS["demo"], "DELETE", path))


def test_template_url_must_be_an_object_of_the_project(harness: OrchestrationHarness) -> None:
    """Long templates need a URL. External URLs and other projects' objects are rejected."""
    store_template(harness, "demo", simple_template("x").encode() + b"\n#" + b"x" * 60_000)
    store_template(harness, "other", simple_template("x").encode())
    store = "http://cloud.test:8080"
    response = harness.aws(
        "CreateStack", StackName="far", TemplateURL=f"{store}/demo-box/a%20b.yaml"
    )
    assert "StackId" in response, response
    assert harness.wait_for_stack("far")["stack_status"] == "CREATE_COMPLETE"
    for url in (
        f"{store}/other-box/a%20b.yaml",
        f"{store}/demo-box/none",
        f"{store}/demo-box",
        "http://elsewhere.test/demo-box/a%20b.yaml",
        f"{store}/demo-box/../../AUTH_{PROJECTS['other']}/other-box/a%20b.yaml",
        f"{store}/demo-box/a%0d%0aX: b",
        "http://[::1/demo-box/a%20b.yaml",
    ):
        rejected = harness.aws("ValidateTemplate", TemplateURL=url)
        assert rejected["Error"]["Code"] == "ValidationError", url
    for project, name in (("demo", "demo-box"), ("other", "other-box")):
        harness.run(
            harness.objects.call_as_member(PROJECTS[project], "DELETE", f"/{name}/a%20b.yaml")
        )
        harness.run(harness.objects.call_as_member(PROJECTS[project], "DELETE", f"/{name}"))
