"""CloudFormation ARNs and pseudo parameters. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

ARN = "arn:aws:cloudformation"


def stack_arn(name: str, stack_id: str, project_id: str, region: str) -> str:
    """Return a stack's ARN, which stays valid after the stack is deleted."""
    return f"{ARN}:{region}:{project_id}:stack/{name}/{stack_id}"


def change_set_arn(name: str, set_id: str, project_id: str, region: str) -> str:
    """Return a change set's ARN."""
    return f"{ARN}:{region}:{project_id}:changeSet/{name}/{set_id}"


def id_in(name: str) -> str:
    """Return the ID at the end of an ARN, or `name` itself if it is not an ARN."""
    return name.rpartition("/")[2] if name.startswith("arn:") else name


def aws_pseudo_parameters(pseudo_parameters: Mapping[str, Any], region: str) -> dict[str, Any]:
    """Return the `AWS::` pseudo parameters. The account ID is the project ID."""
    name = str(pseudo_parameters["OS::stack_name"])
    stack_id = str(pseudo_parameters.get("OS::stack_id", ""))
    project_id = str(pseudo_parameters.get("OS::project_id", ""))
    return {
        "AWS::AccountId": project_id,
        "AWS::NotificationARNs": [],
        "AWS::Partition": "aws",
        "AWS::Region": region,
        "AWS::StackId": stack_arn(name, stack_id, project_id, region),
        "AWS::StackName": name,
        "AWS::URLSuffix": "amazonaws.com",
    }
