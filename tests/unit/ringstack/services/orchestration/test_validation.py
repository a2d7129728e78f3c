"""Tests that validation matches Heat's and warns about unsupported resources."""

from __future__ import annotations

import json
from typing import Any

import pytest

from ringstack.services.orchestration.resources import unsupported
from ringstack.services.orchestration.resources.registry import RESOURCE_TYPES
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)

# The heat-templates examples are validated in this way.
VALIDATE_IGNORING_ERRORS = "/validate?ignore_errors=99001"


def submit_template(
    harness: OrchestrationHarness, path: str, template: Any, **more: Any
) -> tuple[int, str]:
    """Return the response status and the error or warnings for a template."""
    reply = harness.stack("POST", path, {"stack_name": "one", "template": template, **more})
    return reply.status, reply.body.get("explanation") or " ".join(reply.body.get("Warnings", ()))


def template_using(definition: Any, **more: Any) -> dict[str, Any]:
    """Return a template in which a resource and an output read from `definition`."""
    attribute = {"get_attr": ["one", "vip", "port_id"]}
    return template_of(
        {"port": attribute}, one=definition, user=heat_test_resource(value=attribute), **more
    )


def test_missing_service_error_can_be_ignored(
    harness: OrchestrationHarness,
) -> None:
    template = template_using(resource("OS::Octavia::LoadBalancer", vip_subnet="a"))
    status, text = submit_template(harness, "/validate", template)
    assert (status, "HEAT-E99001 Service octavia is not available" in text) == (400, True)
    assert submit_template(harness, VALIDATE_IGNORING_ERRORS, template) == (200, text)
    assert submit_template(harness, f"{VALIDATE_IGNORING_ERRORS}&show_nested=1", template) == (
        200,
        text,
    )
    for path in ("/stacks", "/stacks/preview"):
        assert submit_template(harness, f"{path}?ignore_errors=99001", template) == (400, text)
    assert submit_template(harness, "/validate?ignore_errors=99001,7", template_of())[0] == 400


@pytest.mark.parametrize(
    "candidate",
    [
        resource("OS::Neutron::Pool", protocol="HTTP"),
        resource("AWS::SNS::Topic", TracingConfig="Active"),
        resource("OS::Nova::Server", flavor="f", networks=[{"port": "p"}], security_groups=["g"]),
        resource("OS::Heat::Stack", context={"region_name": "far"}, template="{}"),
    ],
)
def test_valid_but_uncreatable_resource_gives_a_warning(
    harness: OrchestrationHarness, candidate: Any
) -> None:
    status, text = submit_template(harness, "/stacks/preview", template_using(candidate))
    assert status == 400
    assert submit_template(harness, "/validate", template_using(candidate)) == (200, text)


def test_ignoring_errors_still_validates_everything_else(harness: OrchestrationHarness) -> None:
    """This covers other resources, unknown types and nested templates."""
    secret = resource("OS::Barbican::Order")
    for wrong, message in (
        (heat_test_resource(valeu=1), "mean value"),
        (resource("OS::Zaqar::Q"), "found"),
    ):
        status, text = submit_template(
            harness, VALIDATE_IGNORING_ERRORS, template_using(secret, wrong=wrong)
        )
        assert (status, message in text) == (400, True)
    outer, files = (
        template_of(a=resource("in.yaml")),
        {"in.yaml": json.dumps(template_using(secret))},
    )
    assert submit_template(harness, "/validate?show_nested=1", outer, files=files)[0] == 400
    assert (
        submit_template(harness, f"{VALIDATE_IGNORING_ERRORS}&show_nested=1", outer, files=files)[0]
        == 200
    )
    assert (
        "Warnings"
        not in harness.stack("POST", VALIDATE_IGNORING_ERRORS, {"template": template_of()}).body
    )


def test_cloudformation_validation_rejects_instead_of_warning(
    harness: OrchestrationHarness,
) -> None:
    template = json.dumps({"Resources": {"One": {"Type": "AWS::RDS::DBInstance"}}})
    assert (
        "not supported"
        in harness.aws("ValidateTemplate", TemplateBody=template)["Error"]["Message"]
    )


def test_no_type_is_both_supported_and_unsupported() -> None:
    assert not RESOURCE_TYPES.keys() & {*unsupported.SERVICES, *unsupported.STANDALONE_TYPES}


def test_validation_reports_all_parameter_details(harness: OrchestrationHarness) -> None:
    """Clients build input forms from these fields."""
    even = {"modulo": {"step": 2, "offset": 0}, "description": "Even."}
    constraints = [even, {"range": {"min": 0}, "description": "Not below 0."}]
    declared = {"n": {"type": "number", "tags": ["x"], "constraints": constraints}}
    reply = harness.stack(
        "POST", "/validate", {"template": template_of() | {"parameters": declared}}
    )
    expected = {
        "Step": 2,
        "Offset": 0,
        "Tags": ["x"],
        "ConstraintDescription": "Even. Not below 0.",
    }
    assert expected.items() <= reply.body["Parameters"]["n"].items()


def test_output_must_reference_an_existing_resource(harness: OrchestrationHarness) -> None:
    attribute = {"get_attr": ["frist", "output"]}
    status, reason = submit_template(
        harness, "/stacks", template_of({"word": attribute}, first=heat_test_resource())
    )
    assert status == 400
    assert reason.startswith("outputs.word")
    assert "did you mean first" in reason
