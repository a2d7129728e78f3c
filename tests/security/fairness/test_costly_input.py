"""Input that would hold the interpreter lock or the database writer is rejected or made cheap."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from core import fair_scheduler
from core.api.body import VALUES_MAX, decode_json
from core.api.query_protocol import QueryFault, fields
from core.sql import deadline, rows
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.pattern import matches_pattern
from ringstack.services.telemetry.promql.errors import QueryError
from ringstack.services.telemetry.promql.query import parse_query, selector_of
from tests.support.databases import recorded_statements
from tests.support.plugins.cost_limit import CostLimit
from tests.support.services.ec2_client import ec2_client, error_code
from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of

SIGNED_URL = "OS::Zaqar::SignedQueueURL"
GRANT = {"expires": "", "paths": [], "methods": [], "project": ""}


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[OrchestrationHarness]:
    harness = OrchestrationHarness(tmp_path)
    yield harness
    harness.close()


def adopt(harness: OrchestrationHarness, template: dict[str, Any], entry: dict[str, Any]) -> int:
    data = json.dumps({"template": template, "resources": {"a": {"resource_id": "x", **entry}}})
    return harness.stack("POST", "/stacks", {"stack_name": "one", "adopt_stack_data": data}).status


def test_adopted_data_of_the_wrong_type_or_size_is_rejected(harness: OrchestrationHarness) -> None:
    template = template_of(a=resource(SIGNED_URL, queue="q"))
    for data in (
        {"key": "." * 20_000},
        {"key": "e"},
        {"key": "*" * 20},
        {"key": ["x"]},
        {"secret": "not masked for readers"},
        {"ports": "abc"},
        {"gone": ["0"] * 10_001},
        {"size": "many"},
    ):
        assert adopt(harness, template, {"resource_data": data}) == 400, data
        assert adopt(harness, template, {"resources": {"b": {"resource_data": data}}}) == 400, data


def test_state_of_the_engine_is_not_adopted(harness: OrchestrationHarness) -> None:
    forged = {"hook": 1, "former_needs": 2, "reference": "forged", "member_definition": {}}
    entry = {"resource_data": {"value": "text", **forged}}
    assert adopt(harness, template_of(a=resource("OS::Heat::None")), entry) == 201
    assert harness.wait_for_stack()["stack_status"] == "ADOPT_COMPLETE"
    data = harness.stack("GET", f"{harness.path()}/export").body["resources"]["a"]["resource_data"]
    assert data == {"value": "text", "reference": "x", "lent": True}
    assert harness.delete() == "DELETE_COMPLETE"


def test_masking_has_bounded_cost_even_with_keys_of_an_earlier_release(
    harness: OrchestrationHarness, cost: CostLimit
) -> None:
    key = "." * 1000 + "!"
    template = template_of(a=resource(SIGNED_URL, queue="q"))
    template["description"] = "." * 400_000 + "!"
    assert adopt(harness, template, {"resource_data": {"key": key, "grant": GRANT}}) == 201
    assert harness.wait_for_stack()["stack_status"] == "ADOPT_COMPLETE"

    async def store(value: Any) -> None:
        async with harness.database.write() as db:
            await rows.update_where(db, stacks.RESOURCES, {"data": {"key": value}})

    with cost.at_most(calls=60_000, cpu_s=2):
        for value, ending in (
            (key, ".******"),
            ("." * 20_000 + "!", ".!"),
            (["x"], ".!"),
            (".", ".!"),
        ):
            harness.run(store(value))
            reply = harness.stack("GET", f"{harness.path()}/template", who="demo:reader")
            assert reply.body["description"].endswith(ending)


@pytest.mark.parametrize(
    "pattern",
    ["a{0,1000}" * 30, "a?" * 20_000, r"\pL" * 20_000],
    ids=["range", "optional", "class"],
)
def test_pattern_that_compiles_slowly_is_rejected(pattern: str) -> None:
    with pytest.raises(TemplateFault, match="too complex"):
        matches_pattern(pattern, "a", "path")


@pytest.mark.parametrize(
    "query",
    [
        "m{" + ",".join([r'a=~"\\w{100}"'] * 490) + "}",
        "m{" + ",".join(['a=~ # "\r "a{0,1000}a{0,1000}a{0,1000}"'] * 50) + "}",
        'm{a!~"' + r"(?i)\\p{Any}" * 1200 + '"}',
        '"' + r"\"" * 8000,
    ],
    ids=["many", "comment", "classes", "unterminated"],
)
def test_query_that_parses_slowly_is_rejected(query: str, cost: CostLimit) -> None:
    with cost.at_most(calls=50_000, cpu_s=1), pytest.raises(QueryError):
        parse_query(query)


def test_parser_does_not_compile_the_patterns_of_a_query(cost: CostLimit) -> None:
    with cost.at_most(calls=50_000, cpu_s=0.3):
        node = parse_query("{" + ",".join([r'a=~"\\w{100}"'] * 25) + r""",b!~'x\'|',c="~"}""")
        assert selector_of(node)[-3:] == (
            ("a", "=~", r"\w{100}"),
            ("b", "!~", "x'|"),
            ("c", "=", "~"),
        )
    with pytest.raises(QueryError, match="non-empty matcher"):
        parse_query('{a=~".*"}')


def test_large_form_is_decoded_like_a_small_one() -> None:
    values = {"a b": "\u00e9\\x41+%41&=\U0001f600" * 20_000, "empty": ""}
    assert fields(urlencode(values) + "&&raw=\u00e9\\n") == values | {"raw": "\u00e9\\n"}
    for ending in ("%", "%ff"):
        with pytest.raises(QueryFault, match="malformed"):
            fields(urlencode(values) + ending)


def test_json_values_are_counted_outside_strings() -> None:
    text = '\\",[{' * VALUES_MAX + "\\"
    assert decode_json(json.dumps([text, text]).encode()) == [text, text]
    for item in ([], 0, ""):
        with pytest.raises(ValueError, match="too many values"):
            decode_json(json.dumps([text, *[item] * VALUES_MAX]).encode())


def permissions(count: int) -> list[dict[str, Any]]:
    ranges = [{"CidrIp": f"10.0.0.{number}/32"} for number in range(count)]
    return [{"IpProtocol": "tcp", "FromPort": 1, "ToPort": 1, "IpRanges": ranges}]


def create_group(ec2: Any) -> str:
    vpc = ec2.create_vpc(CidrBlock="10.0.0.0/16")["Vpc"]["VpcId"]
    return str(ec2.create_security_group(GroupName="g", Description="g", VpcId=vpc)["GroupId"])


def test_rules_are_checked_before_the_first_change(harness: OrchestrationHarness) -> None:
    ec2 = ec2_client(harness)
    group, authorize = create_group(ec2), ec2.authorize_security_group_ingress
    (rule,) = authorize(GroupId=group, IpPermissions=permissions(1))["SecurityGroupRules"]
    change = {
        "SecurityGroupRuleId": rule["SecurityGroupRuleId"],
        "SecurityGroupRule": {"IpProtocol": "-1", "CidrIpv4": "10.9.9.9/32"},
    }
    modify = ec2.modify_security_group_rules
    with recorded_statements() as statements:
        code = error_code(authorize, GroupId=group, IpPermissions=permissions(200))
        assert code == "RulesPerSecurityGroupLimitExceeded"
        code = error_code(modify, DryRun=True, GroupId=group, SecurityGroupRules=[change] * 150)
        assert code == "InvalidParameterValue"
    assert {sql.split()[0] for sql, _ in statements} == {"SELECT"}


def test_deadline_is_reported_in_each_protocol(
    harness: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each reading of the CPU clock adds a second, so the first check finds the deadline passed."""
    ec2 = ec2_client(harness)
    group, readings = create_group(ec2), iter(range(10**9))
    monkeypatch.setattr(deadline, "CONTENDED_S", 0)
    monkeypatch.setattr(deadline, "UNCONTENDED_S", 0)
    monkeypatch.setattr(fair_scheduler, "SLOW_STEP_S", 10**9)

    async def enable() -> None:
        fair_scheduler.enable(lambda: next(readings))

    harness.run(enable())
    run = harness.run
    monkeypatch.setattr(
        harness, "run", lambda work: run(fair_scheduler.run_fairly(work, "request"))
    )
    authorize = ec2.authorize_security_group_ingress
    assert error_code(authorize, GroupId=group, IpPermissions=permissions(5)) == "InvalidRequest"
    assert (
        ec2.describe_security_groups(GroupIds=[group])["SecurityGroups"][0]["IpPermissions"] == []
    )
    body = {"networks": [{"name": "bulk"}] * 5}
    reply = harness.call("POST", "/networks", body, prefix="/network/v2.0")
    assert reply.status == 400
    assert "Split it" in reply.body["NeutronError"]["message"]
    assert harness.call("GET", "/networks?name=bulk", prefix="/network/v2.0").body["networks"] == []
    assert harness.admin("POST", "/networks", body, prefix="/network/v2.0").status == 201

    template = template_of(net=resource("OS::Neutron::Net"))
    assert (
        harness.stack("POST", "/stacks", {"stack_name": "one", "template": template}).status == 400
    )
    monkeypatch.setattr(harness, "run", run)
    assert harness.stack("GET", "/stacks").body["stacks"] == []
