"""Tests for Systems Manager parameters that name images."""

from __future__ import annotations

import json
from typing import Any

import pytest

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.image_parameters import (
    images_by_name,
    lookup,
    substitute,
)
from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import OrchestrationHarness

PUBLIC_NAME = "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-x86_64"


def test_only_own_and_public_images_are_values() -> None:
    def image(image_id: str, owner: str, visibility: str, **more: str) -> dict[str, Any]:
        fields = {"id": image_id, "owner": owner, "visibility": visibility, "name": "guest"}
        return {**fields, "created_at": image_id, **more}

    images = [
        image("1", "mine", "private", ssm_parameter="/web"),
        image("2", "operator", "public", ssm_parameter="/web"),
        image("3", "stranger", "shared", ssm_parameter="/aws/service/"),
        image("4", "stranger", "community", ssm_parameter="/db"),
    ]
    by_name = images_by_name(images, "mine")
    assert (lookup(by_name, "/web"), lookup(by_name, PUBLIC_NAME)) == ("1", "2")
    assert substitute(by_name, {"a": ["x {{resolve:ssm:/web}}"]}) == {"a": ["x 1"]}
    for text, error in (("ssm:/db", "Unable to fetch"), ("secretsmanager:a", "not supported")):
        with pytest.raises(TemplateFault, match=error):
            substitute(by_name, "{{resolve:" + text + "}}")


def test_update_that_keeps_the_image_keeps_the_instance(harness: OrchestrationHarness) -> None:
    def template(image: Any) -> str:
        parameter = {"Type": "AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>"}
        vm = {"Type": "AWS::EC2::Instance", "Properties": {"ImageId": image, "InstanceType": "f1"}}
        parameters = {"Ami": parameter | {"Default": PUBLIC_NAME}}
        return json.dumps({"Parameters": parameters, "Resources": {"Vm": vm}})

    request = {"StackName": "one", "TemplateBody": template({"Ref": "Ami"})}
    assert "Error" not in harness.aws("ValidateTemplate", TemplateBody=request["TemplateBody"])
    assert "Unable to fetch" in harness.aws("CreateStack", **request)["Error"]["Message"]
    harness.images.change(IMAGE, properties={"ssm_parameter": "/aws/service/"})
    try:
        harness.aws("CreateStack", **request)
        assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
        (parameter,) = harness.aws("DescribeStacks", StackName="one")["Stacks"][0]["Parameters"]
        assert (parameter["ParameterValue"], parameter["ResolvedValue"]) == (PUBLIC_NAME, IMAGE)
        assert "No updates" in harness.aws("UpdateStack", **request)["Error"]["Message"]
        server = harness.resources()["Vm"]["physical_resource_id"]
        dynamic = template("{{resolve:ssm:" + PUBLIC_NAME + "}}")
        harness.aws("UpdateStack", StackName="one", TemplateBody=dynamic)
        assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
        assert harness.resources()["Vm"]["physical_resource_id"] == server
    finally:
        harness.images.change(IMAGE, properties={})
