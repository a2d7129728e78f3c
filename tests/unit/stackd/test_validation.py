"""A validation ends as Heat's does in a cloud with our services, and tells what could not be made."""

from __future__ import annotations

import json
from typing import Any

import pytest

from stackd.resources import unsupported
from stackd.resources.registry import KINDS
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)

IGNORING = "/validate?ignore_errors=99001"  # as the examples of heat-templates are judged


def judged(site: OrchestrationHarness, path: str, template: Any, **more: Any) -> tuple[int, str]:
    """The status, and what is said against a template."""
    reply = site.stack("POST", path, {"stack_name": "one", "template": template, **more})
    return reply.status, reply.body.get("explanation") or " ".join(reply.body.get("Warnings", ()))


def using(one: Any, **more: Any) -> dict[str, Any]:
    """A template in which others ask a resource for something."""
    asked = {"get_attr": ["one", "vip", "port_id"]}
    return template_of({"port": asked}, one=one, user=for_test(value=asked), **more)


def test_a_type_of_a_missing_service_is_an_error_that_can_be_ignored(
    site: OrchestrationHarness,
) -> None:
    template = using(resource("OS::Octavia::LoadBalancer", vip_subnet="a"))
    status, text = judged(site, "/validate", template)
    assert (status, "HEAT-E99001 Service octavia is not available" in text) == (400, True)
    assert judged(site, IGNORING, template) == (200, text)
    assert judged(site, f"{IGNORING}&show_nested=1", template) == (200, text)
    for path in ("/stacks", "/stacks/preview"):
        assert judged(site, f"{path}?ignore_errors=99001", template) == (400, text)
    assert judged(site, "/validate?ignore_errors=99001,7", template_of())[0] == 400


@pytest.mark.parametrize(
    "one",
    [
        resource("OS::Neutron::Pool", protocol="HTTP"),
        resource("OS::Heat::WaitConditionHandle", signal_transport="ZAQAR_SIGNAL"),
        resource("OS::Nova::Server", flavor="f", networks=[{"port": "p"}], security_groups=["g"]),
        resource("OS::Heat::Stack", context={"region_name": "far"}, template="{}"),
    ],
)
def test_what_is_valid_and_cannot_be_made_is_told(site: OrchestrationHarness, one: Any) -> None:
    status, text = judged(site, "/stacks/preview", using(one))
    assert status == 400
    assert judged(site, "/validate", using(one)) == (200, text)


def test_everything_else_is_judged_all_the_same(site: OrchestrationHarness) -> None:
    """Other resources, types that nobody has, and templates within."""
    queue = resource("OS::Zaqar::Queue")
    for wrong, words in ((for_test(valeu=1), "mean value"), (resource("OS::Zaqar::Q"), "found")):
        status, text = judged(site, IGNORING, using(queue, wrong=wrong))
        assert (status, words in text) == (400, True)
    outer, files = template_of(a=resource("in.yaml")), {"in.yaml": json.dumps(using(queue))}
    assert judged(site, "/validate?show_nested=1", outer, files=files)[0] == 400
    assert judged(site, f"{IGNORING}&show_nested=1", outer, files=files)[0] == 200
    assert "Warnings" not in site.stack("POST", IGNORING, {"template": template_of()}).body


def test_amazons_validation_has_no_warnings_and_refuses(site: OrchestrationHarness) -> None:
    template = json.dumps({"Resources": {"One": {"Type": "AWS::RDS::DBInstance"}}})
    assert "not built" in site.aws("ValidateTemplate", TemplateBody=template)["Error"]["Message"]


def test_no_type_is_both_here_and_absent() -> None:
    assert not KINDS.keys() & {*unsupported.SERVICES, *unsupported.OTHERS}


def test_all_that_a_parameter_says_is_told(site: OrchestrationHarness) -> None:
    """Forms are made of it."""
    even = {"modulo": {"step": 2, "offset": 0}, "description": "Even."}
    constraints = [even, {"range": {"min": 0}, "description": "Not below 0."}]
    declared = {"n": {"type": "number", "tags": ["x"], "constraints": constraints}}
    reply = site.stack("POST", "/validate", {"template": template_of() | {"parameters": declared}})
    told = {"Step": 2, "Offset": 0, "Tags": ["x"], "ConstraintDescription": "Even. Not below 0."}
    assert told.items() <= reply.body["Parameters"]["n"].items()


def test_an_output_asks_resources_that_there_are(site: OrchestrationHarness) -> None:
    asked = {"get_attr": ["frist", "output"]}
    status, why = judged(site, "/stacks", template_of({"word": asked}, first=for_test()))
    assert status == 400
    assert why.startswith("outputs.word")
    assert "did you mean first" in why
