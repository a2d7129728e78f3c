"""Tests of the translation of Elastic Load Balancing rules, and of validation without Octavia."""

from __future__ import annotations

import re
from typing import Any

import pytest

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.aws.listener_rules import l7_action, l7_rules
from ringstack.services.orchestration.resources.registry import RESOURCE_TYPES, is_same_type
from tests.support.services.orchestration_harness import OrchestrationHarness

ELB = "AWS::ElasticLoadBalancingV2::"


@pytest.mark.parametrize(
    ("field", "values", "matching", "others"),
    [
        ("path-pattern", ["/img/*", "/a.?"], ["/img/", "/img/a/b", "/a.c"], ["/IMG/", "/abc"]),
        ("path-pattern", ["/a|b", "/c\\*"], ["/a|b", "/c\\d"], ["/a", "b", "/c*"]),
        ("host-header", ["*.a.test"], ["w.a.test", "W.A.TEST:80"], ["a.test", "w.a.test.evil"]),
    ],
)
def test_only_wildcards_are_special(
    field: str, values: list[str], matching: list[str], others: list[str]
) -> None:
    (rule,) = l7_rules([{"Field": field, "Values": values}])
    assert [text for text in matching + others if re.search(rule["value"], text)] == matching


def redirect(**config: str) -> list[dict[str, Any]]:
    return [{"Type": "redirect", "RedirectConfig": {"StatusCode": "HTTP_301", **config}}]


def test_redirect_keeps_or_sets_the_path() -> None:
    same_path = l7_action(
        redirect(Host="a.test", Protocol="HTTPS", Port="443"), None, is_default=True
    )
    assert (same_path["redirect_prefix"], same_path["redirect_http_code"]) == (
        "https://a.test",
        301,
    )
    listener = {"protocol": "HTTP", "protocol_port": 8080}
    fixed = l7_action(redirect(Host="a.test", Path="/new", Query=""), listener, is_default=True)
    assert fixed["redirect_url"] == "http://a.test:8080/new"


@pytest.mark.parametrize(
    ("actions", "words"),
    [
        (redirect(Protocol="HTTPS"), "#{host}"),
        (redirect(Host="a.test", Path="/new"), "#{query}"),
        ([{"Type": "fixed-response", "FixedResponseConfig": {"StatusCode": "404"}}], "404"),
        ([{"Type": "authenticate-oidc"}], "authenticate-oidc"),
        ([{"Type": "forward"}], "one target group"),
    ],
)
def test_inexpressible_actions_are_rejected_by_name(actions: Any, words: str) -> None:
    values = {"LoadBalancerArn": "a", "Port": 80, "Protocol": "HTTP", "DefaultActions": actions}
    with pytest.raises(TemplateFault) as caught:
        RESOURCE_TYPES[f"{ELB}Listener"].validate_properties(values, "here")
    assert (caught.value.code, words in caught.value.message) == ("NotSupported", True)


def test_lbaas_names_are_aliases() -> None:
    assert is_same_type("OS::Neutron::LBaaS::Pool", "OS::Octavia::Pool")


def test_types_of_a_disabled_service_are_unavailable(harness: OrchestrationHarness) -> None:
    names = harness.stack("GET", "/resource_types").body["resource_types"]
    assert [name for name in names if re.search("Octavia|LBaaS|Barbican|ElasticLoad", name)] == []
    reply = harness.stack("GET", "/resource_types/OS::Octavia::Pool")
    assert (reply.status, "HEAT-E99001" in reply.body["explanation"]) == (400, True)
