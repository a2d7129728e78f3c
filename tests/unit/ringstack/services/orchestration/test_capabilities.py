"""The acknowledgement of IAM resources in the CloudFormation API."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path
from typing import Any

from ringstack.services.orchestration.cloudformation.capabilities import (
    IAM,
    NAME_PROPERTIES,
    NAMED_IAM,
)
from ringstack.services.orchestration.resources.registry import RESOURCE_TYPES
from tests.support.services.orchestration_harness import OrchestrationHarness

INSUFFICIENT = "InsufficientCapabilitiesException"


def template(kind: str, **properties: str) -> str:
    return json.dumps({"Resources": {"One": {"Type": kind, "Properties": properties}}})


def test_every_iam_type_requires_a_capability() -> None:
    assert {name for name in RESOURCE_TYPES if "::IAM::" in name} == NAME_PROPERTIES.keys()


def test_iam_resources_must_be_acknowledged(tmp_path: Path) -> None:
    plain, unnamed = template("OS::Heat::TestResource"), template("AWS::IAM::User")
    custom = template("AWS::IAM::User", UserName="ann")
    with contextlib.closing(OrchestrationHarness(tmp_path)) as harness:

        def code(action: str, body: str, *capabilities: str, **more: Any) -> Any:
            request = {"StackName": "one", "Capabilities": capabilities, **more}
            reply = harness.aws(action, "admin", TemplateBody=body, **request)
            return reply.get("Error", {}).get("Code")

        for action in "ValidateTemplate", "GetTemplateSummary":
            for body, expected in (plain, None), (unnamed, [IAM]), (custom, [NAMED_IAM]):
                reply = harness.aws(action, "admin", TemplateBody=body)
                assert (reply.get("Error"), reply.get("Capabilities")) == (None, expected)
        assert code("CreateStack", plain, "CAPABILITY_OTHER") == "ValidationError"
        assert code("CreateStack", unnamed) == code("CreateStack", custom, IAM) == INSUFFICIENT
        assert code("CreateStack", plain) is None
        harness.finish()
        assert code("UpdateStack", unnamed) == INSUFFICIENT
        assert code("CreateChangeSet", unnamed, ChangeSetName="set") == INSUFFICIENT
        for name, body, capability in (
            ("a", unnamed, IAM),
            ("b", unnamed, NAMED_IAM),
            ("c", custom, NAMED_IAM),
        ):
            assert code("CreateChangeSet", body, capability, ChangeSetName=name) is None
