"""Tests for tags, and for the filters, pages, dry runs and errors that all actions share."""

from __future__ import annotations

from typing import Any

from core.sql import rows
from ringstack.services.ec2.app import clean_up
from ringstack.services.ec2.tables import record
from tests.support.services.ec2_client import ec2_client, error_code
from tests.support.services.orchestration_harness import OrchestrationHarness, call_service
from tests.unit.ringstack.services.ec2.ec2_resources import as_tags, create_network, tags_of


def test_tags_are_stored_on_the_openstack_resource(harness: OrchestrationHarness, ec2: Any) -> None:
    path, vpc = create_network(harness, "first")
    assert tags_of(ec2, vpc) == {"Name": "first"}
    tags = {"Name": "second", "team": "a=b", "a=b": "<c>", "long": "x" * 256}
    ec2.create_tags(Resources=[vpc], Tags=as_tags(tags))
    assert tags_of(ec2, vpc) == tags
    network = call_service(harness, "GET", path)["network"]
    assert (network["name"], network["tags"]) == ("second", ["team=a=b"])

    ec2.delete_tags(Resources=[vpc], Tags=[{"Key": "Name"}, {"Key": "team", "Value": "other"}])
    assert set(tags_of(ec2, vpc)) == {"team", "a=b", "long"}
    ec2.delete_tags(Resources=[vpc])
    assert tags_of(ec2, vpc) == {}
    call_service(harness, "PUT", path, {"network": {"name": "third"}})
    assert tags_of(ec2, vpc) == {"Name": "third"}


def test_records_of_deleted_resources_are_removed(harness: OrchestrationHarness, ec2: Any) -> None:
    (path, deleted), (_, surviving) = create_network(harness), create_network(harness)
    ec2.create_tags(Resources=[deleted, surviving], Tags=as_tags({"a=b": "c"}))
    call_service(harness, "DELETE", path)

    async def remaining() -> int:
        await clean_up(harness.ec2d)
        async with harness.database.read() as db:
            return await rows.count(db, record)

    assert harness.run(remaining()) == 1
    assert tags_of(ec2, surviving) == {"a=b": "c"}


def test_failed_action_and_dry_run_change_nothing(harness: OrchestrationHarness, ec2: Any) -> None:
    _, vpc = create_network(harness)
    create, tags = ec2.create_tags, as_tags({"a": "b"})
    assert error_code(create, Resources=[vpc], Tags=tags, DryRun=True) == "DryRunOperation"
    missing = "vpc-" + "1" * 17
    assert error_code(create, Resources=[vpc, missing], Tags=tags) == "InvalidVpcID.NotFound"
    assert error_code(create, Resources=["vpc-x"], Tags=tags) == "InvalidVpcID.Malformed"
    reserved, many = as_tags({"aws:a": "b"}), as_tags({str(n): "" for n in range(51)})
    assert error_code(create, Resources=[vpc], Tags=reserved) == "InvalidParameterValue"
    assert error_code(create, Resources=[vpc], Tags=many) == "TagLimitExceeded"
    assert tags_of(ec2, vpc) == {}


def test_an_account_is_one_project(harness: OrchestrationHarness) -> None:
    _, vpc = create_network(harness, "private")
    request = {"Resources": [vpc], "Tags": as_tags({"a": "b"})}
    for who in ("other", "admin"):
        client = ec2_client(harness, who)
        assert error_code(client.create_tags, **request) == "InvalidVpcID.NotFound"
        assert tags_of(client, vpc) == {}
    reader = ec2_client(harness, "demo:reader")
    assert error_code(reader.create_tags, **request, DryRun=True) == "UnauthorizedOperation"
    assert tags_of(reader, vpc) == {"Name": "private"}


def test_filters_and_pages(harness: OrchestrationHarness, ec2: Any) -> None:
    _, vpc = create_network(harness)
    tags = {"a": "x*", "b": "xy", "c": "[x]", "d": "X", "e": "x\\"}
    ec2.create_tags(Resources=[vpc], Tags=as_tags(tags))
    expected = {"x*": "abe", "x\\*": "a", "?": "d", "[x]": "c", "x\\\\": "e", "*" * 99 + "z": ""}
    for value, keys in expected.items():
        assert "".join(tags_of(ec2, vpc, value=value)) == keys
    assert tags_of(ec2, vpc, **{"tag:b": "x?"}) == {"b": "xy"}
    unknown = [{"Name": "colour", "Values": ["red"]}]
    assert error_code(ec2.describe_tags, Filters=unknown) == "InvalidParameterValue"
    assert error_code(ec2.describe_tags, NextToken="AAAA") == "InvalidPaginationToken"
    vpc_filter = [{"Name": "resource-id", "Values": [vpc]}]
    pages = ec2.get_paginator("describe_tags").paginate(Filters=vpc_filter, MaxResults=2)
    assert ["".join(tag["Key"] for tag in page["Tags"]) for page in pages] == ["ab", "cd", "e"]
