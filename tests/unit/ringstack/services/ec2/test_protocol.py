"""Tests for the EC2 query protocol, against botocore's serializer and its list of actions."""

from __future__ import annotations

import datetime as dt
import re
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from botocore.serialize import create_serializer

from core.errors import Refused
from ringstack.services.ec2.actions.registry import ACTIONS
from ringstack.services.ec2.dispatch import service_model
from ringstack.services.ec2.protocol.model import load_model
from ringstack.services.ec2.protocol.request import parse_request, reject_unsupported
from tests.support.services.ec2_client import ec2_client, error_code
from tests.support.services.orchestration_harness import OrchestrationHarness

CONFORMANCE_PAGE = Path(__file__).parents[5] / "docs" / "reference" / "conformance-ec2.md"


def error_of(harness: OrchestrationHarness, **form: str) -> tuple[str, str]:
    """Send a raw request that must fail, and return the error's code and message."""
    reply = harness.call("POST", "/", who="demo", raw=urlencode(form).encode(), prefix="/ec2")
    match = re.search("<Code>(.*)</Code><Message>(.*)</Message>", reply.raw.decode())
    assert reply.status == 400
    assert match is not None
    return match[1], match[2]


def test_every_action_is_implemented_or_rejected(harness: OrchestrationHarness, ec2: Any) -> None:
    names = set(ec2.meta.service_model.operation_names)
    assert set(ACTIONS) <= names
    for name in sorted(names - set(ACTIONS)):
        expected = "UnsupportedOperation", f"The action {name} is not supported."
        assert error_of(harness, Action=name) == expected
    assert error_of(harness, Action="Invented")[0] == "InvalidAction"
    assert error_of(harness)[0] == "MissingAction"


def test_every_action_needs_a_role(harness: OrchestrationHarness) -> None:
    def status_of(who: str | None, action: str) -> int:
        raw = urlencode({"Action": action, "Unsupported": "x"}).encode()
        return harness.call("POST", "/", who=who, raw=raw, prefix="/ec2").status

    for action in ACTIONS:
        only_reads = action.startswith(("Describe", "Get"))
        statuses = [status_of(who, action) for who in (None, "demo:reader", "demo")]
        assert statuses == [401, 400 if only_reads else 403, 400], action


def test_the_conformance_page_names_every_implemented_action() -> None:
    assert set(ACTIONS) - set(re.findall(r"\w+", CONFORMANCE_PAGE.read_text())) == set()


def test_supported_parameters_exist_in_the_model() -> None:
    model, unknown = service_model(), []
    for name, action in ACTIONS.items():
        for entry in action.parameters.split():
            member = model.operations[name].input
            for step in entry.partition("=")[0].split("."):
                shape = member and model.shapes[member.shape]
                shape = model.shapes[shape.member.shape] if shape and shape.member else shape
                member = shape.members.get(step) if shape else None
            # Some Describe actions have filters but no pages.
            if member is None and entry not in {"MaxResults", "NextToken"}:
                unknown.append(f"{name} {entry}")
    assert unknown == []


def test_parser_inverts_the_serializer_of_botocore(ec2: Any) -> None:
    parameters = {
        "MinCount": 1,
        "MaxCount": 2,
        "SecurityGroupIds": [f"sg-{number}" for number in range(12)],
        "BlockDeviceMappings": [{"DeviceName": "a&b=é", "Ebs": {"DeleteOnTermination": False}}],
        "NetworkInterfaces": [{"Groups": ["a"], "DeviceIndex": 0}],
        "ClientToken": "t",
    }
    key = {"KeyName": "k", "PublicKeyMaterial": b"\0\xff"}
    start = dt.datetime(1970, 1, 1, 0, 0, 2, tzinfo=dt.UTC)
    cases = {
        "RunInstances": (parameters, parameters),
        "ImportKeyPair": (key, key),
        "DescribeSpotPriceHistory": ({"StartTime": start}, {"StartTime": 2_000_000}),
    }
    model = load_model(cases)
    for name, (sent, expected) in cases.items():
        operation = ec2.meta.service_model.operation_model(name)
        form = create_serializer("ec2").serialize_to_request(sent, operation)["body"]
        assert parse_request(model, name, {k: str(v) for k, v in form.items()}) == expected


def test_malformed_parameters_are_rejected_by_name(harness: OrchestrationHarness) -> None:
    cases = [
        ("DescribeTags", {"Colour": "red"}, "UnknownParameter", "Colour"),
        ("DescribeTags", {"Filter.1.Colour": "a"}, "UnknownParameter", "Filter.1.Colour"),
        ("DescribeTags", {"Filter.x.Name": "a"}, "InvalidParameterValue", "Filter"),
        ("DescribeTags", {"MaxResults": "many"}, "InvalidParameterValue", "MaxResults"),
        ("DescribeTags", {"NextToken": "a\0"}, "InvalidParameterValue", "NextToken"),
        ("DescribeTags", {"DryRun.1": "true"}, "InvalidParameterValue", "DryRun"),
        ("CreateTags", {"Tag.1.Key": "a"}, "MissingParameter", "ResourceId"),
    ]
    for action, form, expected_code, name in cases:
        code, message = error_of(harness, Action=action, **form)
        assert code == expected_code
        assert name in message


@pytest.mark.parametrize(
    "parameters", [{"A": {"Other": 1}}, {"A": {"Flag": True}}, {"B": [{"C": 0}]}, {"D": False}]
)
def test_unsupported_parameters_are_rejected(parameters: dict[str, Any]) -> None:
    supported = "A.Flag=false A.Size Tree"
    reject_unsupported("X", {"A": [{"Flag": False, "Size": 1}], "Tree": {"Any": 1}}, supported)
    with pytest.raises(Refused, match=f"The parameter {next(iter(parameters))}"):
        reject_unsupported("X", parameters, supported)


def test_a_client_token_creates_one_resource(harness: OrchestrationHarness, ec2: Any) -> None:
    request = {"AvailabilityZone": "nova", "Size": 1, "ClientToken": "once"}
    assert error_code(ec2.create_volume, **request, DryRun=True) == "DryRunOperation"
    assert ec2.describe_volumes()["Volumes"] == []
    volume_id = ec2.create_volume(**request)["VolumeId"]
    assert ec2.create_volume(**request)["VolumeId"] == volume_id
    assert error_code(ec2.create_volume, **request | {"Size": 2}) == "IdempotentParameterMismatch"
    assert [volume["VolumeId"] for volume in ec2.describe_volumes()["Volumes"]] == [volume_id]
    assert ec2_client(harness, "other").create_volume(**request)["VolumeId"] != volume_id
