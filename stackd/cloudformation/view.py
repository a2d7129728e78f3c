"""Stacks, their resources and events as Amazon's programs see them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

import msgspec
import sqlalchemy as sa

from core.sql.rows import Row
from stackd.api import view
from stackd.cloudformation.names import change_set_arn, stack_arn
from stackd.db import stacks
from stackd.db.software_configs import time_text
from stackd.template.definition import ResolvedTemplate
from stackd.template.hot import Template

OWN_TYPE = "AWS::CloudFormation::Stack"
HIDDEN = "****"
NAMES = {  # of parameters' types in Heat's own language
    "boolean": "String",
    "comma_delimited_list": "CommaDelimitedList",
    "json": "String",
    "number": "Number",
    "string": "String",
}


_FORMER = sa.func.substr(sa.cast(stacks.TABLE.c.former, sa.Text), 1, 1) == "{"
BRIEF = view.BRIEF.add_columns(  # `former`: whether there is one, where `status_of` asks
    sa.case((stacks.TABLE.c.action == stacks.ROLLBACK, _FORMER), else_=None).label("former")
)


def status_of(row: Row) -> str:
    """Amazon's word for what a stack does and how that stands."""
    action, status = row["action"], row["status"]
    if action == stacks.INIT:
        return "REVIEW_IN_PROGRESS"
    if action == stacks.ROLLBACK and row["former"]:
        return f"UPDATE_ROLLBACK_{status}"
    if action not in {stacks.CREATE, stacks.UPDATE, stacks.DELETE, stacks.ROLLBACK}:
        return f"UPDATE_{status}"
    return f"{action}_{status}"


def arn_of(row: Row, region: str) -> str:
    """A stack's ARN."""
    return stack_arn(row["name"], row["id"], row["project_id"], region)


def tags_of(row: Row) -> list[dict[str, str]]:
    """Tags that were given as key and value."""
    pairs = (one.partition("=") for one in row["tags"])
    return [{"Key": name, "Value": value} for name, _, value in pairs]


def summary(row: Row, region: str) -> dict[str, Any]:
    """A stack in `ListStacks`."""
    return {
        "StackId": arn_of(row, region),
        "StackName": row["name"],
        "TemplateDescription": row["brief"]["description"] or None,
        "CreationTime": time_text(row["created_us"]),
        "LastUpdatedTime": time_text(row["updated_us"]),
        "DeletionTime": time_text(row["deleted_us"]),
        "StackStatus": status_of(row),
        "StackStatusReason": row["reason"],
        "DriftInformation": {"StackDriftStatus": "NOT_CHECKED"},
    }


def stack(
    row: Row,
    region: str,
    design: ResolvedTemplate | None,
    told: Mapping[str, Any],
    exported: Mapping[str, str],
) -> dict[str, Any]:
    """A stack in `DescribeStacks`; `exported` has the names under which others find its outputs."""
    found = summary(row, region)
    found["Description"] = found.pop("TemplateDescription")
    found |= {
        "DisableRollback": row["disable_rollback"],
        "EnableTerminationProtection": False,
        "NotificationARNs": [],
        "Capabilities": [],
        "RollbackConfiguration": {},
        "TimeoutInMinutes": row["timeout_min"],
        "Tags": tags_of(row),
    }
    if design is None:
        return found
    outputs = [
        {
            "OutputKey": name,
            "OutputValue": view.text_of(told[name]),
            "Description": one.description or None,
            "ExportName": exported.get(name),
        }
        for name, one in design.template.outputs.items()
        if told.get(name) is not None
    ]
    return found | {"Parameters": view.masked(row, parameters(design)), "Outputs": outputs}


def parameters(design: ResolvedTemplate) -> list[dict[str, str]]:
    """The values of a stack's parameters."""
    hidden = view.hidden_in(design)
    return [
        {"ParameterKey": name, "ParameterValue": HIDDEN if name in hidden else view.text_of(one)}
        for name, one in design.parameters.items()
    ]


def resource(owner: Row, row: Row, region: str, *, detail: bool = False) -> dict[str, Any]:
    """A resource."""
    time = "LastUpdatedTimestamp" if detail else "Timestamp"
    found = {
        "StackName": owner["name"],
        "StackId": arn_of(owner, region),
        "LogicalResourceId": row["name"],
        "PhysicalResourceId": row["physical_id"],
        "ResourceType": row["type"],
        time: time_text(row["updated_us"]),
        "ResourceStatus": f"{row['action']}_{row['status']}",
        "ResourceStatusReason": row["reason"],
        "DriftInformation": {"StackResourceDriftStatus": "NOT_CHECKED"},
    }
    return found | ({"Metadata": msgspec.json.encode(row["metadata"]).decode()} if detail else {})


def event(owner: Row, row: Row, region: str) -> dict[str, Any]:
    """Something that has happened."""
    is_own = row["physical_id"] == owner["id"]
    return {
        "EventId": row["id"],
        "StackId": arn_of(owner, region),
        "StackName": owner["name"],
        "LogicalResourceId": row["resource_name"],
        "PhysicalResourceId": arn_of(owner, region) if is_own else row["physical_id"],
        "ResourceType": OWN_TYPE if is_own else row["resource_type"],
        "Timestamp": time_text(row["created_us"]),
        "ResourceStatus": status_of({**owner, **row})
        if is_own
        else f"{row['action']}_{row['status']}",
        "ResourceStatusReason": row["reason"],
    }


def declared(raw: Mapping[str, Any], template: Template) -> list[dict[str, Any]]:
    """The parameters that a template has, with their own types."""
    own = raw.get("Parameters") or {}
    found = []
    for name, one in template.parameters.items():
        default = one.get("default")
        allowed = [
            str(value)
            for constraint in one.get("constraints") or ()
            for value in constraint.get("allowed_values") or ()
        ]
        found.append(
            {
                "ParameterKey": name,
                "DefaultValue": None if default is None else view.text_of(default),
                "ParameterType": own.get(name, {}).get("Type") or NAMES[one["type"]],
                "NoEcho": bool(one.get("hidden")),
                "Description": one.get("description"),
                "ParameterConstraints": {"AllowedValues": allowed} if allowed else None,
            }
        )
    return found


def changes(told: Mapping[str, Iterable[Mapping[str, Any]]]) -> list[dict[str, Any]]:
    """What a preview (`preview.changes`) says, in Amazon's form."""
    actions = {"added": "Add", "updated": "Modify", "replaced": "Modify", "deleted": "Remove"}
    found = []
    for how, action in actions.items():
        for one in told[how]:
            change: dict[str, Any] = {
                "Action": action,
                "LogicalResourceId": one["resource_name"],
                "PhysicalResourceId": one.get("physical_resource_id"),
                "ResourceType": one["resource_type"],
            }
            if action == "Modify":
                change["Replacement"] = "True" if how == "replaced" else "False"
                change["Scope"] = ["Properties"]
                change["Details"] = _details(one.get("because") or (), how == "replaced")
            found.append({"Type": "Resource", "ResourceChange": change})
    return found


def _details(names: Collection[str], replaced: bool) -> list[dict[str, Any]]:  # noqa: FBT001
    recreation = "Always" if replaced else "Never"
    return [
        {
            "Target": {"Attribute": "Properties", "Name": name, "RequiresRecreation": recreation},
            "Evaluation": "Static",
            "ChangeSource": "DirectModification",
        }
        for name in names
    ]


def change_set(owner: Row, row: Row, region: str) -> dict[str, Any]:
    """A change set in a list."""
    return {
        "ChangeSetId": change_set_arn(row["name"], row["id"], owner["project_id"], region),
        "ChangeSetName": row["name"],
        "StackId": arn_of(owner, region),
        "StackName": owner["name"],
        "Description": row["description"] or None,
        "CreationTime": time_text(row["created_us"]),
        "ExecutionStatus": row["execution"],
        "Status": row["status"],
        "StatusReason": row["reason"] or None,
    }
