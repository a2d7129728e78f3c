"""CloudFormation API representations of stacks, resources and events."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

import msgspec
import sqlalchemy as sa

from ringstack.services.orchestration.amazon_names import change_set_arn, stack_arn
from ringstack.services.orchestration.api import view
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.db.software_configs import time_text
from ringstack.services.orchestration.tables.change_set import ChangeSetListing
from ringstack.services.orchestration.tables.event import EventRow
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackListing, StackRef, StackRow
from ringstack.services.orchestration.template.definition import ResolvedTemplate
from ringstack.services.orchestration.template.hot import Template

STACK_TYPE = "AWS::CloudFormation::Stack"
HIDDEN = "****"
PARAMETER_TYPES = {  # HOT parameter type -> CloudFormation type.
    "boolean": "String",
    "comma_delimited_list": "CommaDelimitedList",
    "json": "String",
    "number": "Number",
    "string": "String",
}


_HAS_PREVIOUS = sa.func.substr(sa.cast(stacks.TABLE.c.previous_definition, sa.Text), 1, 1) == "{"

SELECT_SUMMARY = view.SELECT_SUMMARY.add_columns(
    sa.case((stacks.TABLE.c.action == stacks.ROLLBACK, _HAS_PREVIOUS), else_=None).label(
        "has_previous"
    )
)


class SummaryRow(StackListing):
    """A result of `SELECT_SUMMARY`."""

    has_previous: bool | None  # Whether a stack that rolls back has a previous definition.


def status_of(row: StackListing | EventRow, *, has_previous: bool) -> str:
    """Return the CloudFormation status name for a stack's action and status.

    `has_previous` is True if the stack has a previous definition.
    """
    action, status = row["action"], row["status"]
    if action == stacks.INIT:
        return "REVIEW_IN_PROGRESS"
    if action == stacks.ROLLBACK and has_previous:
        return f"UPDATE_ROLLBACK_{status}"
    if action not in {stacks.CREATE, stacks.UPDATE, stacks.DELETE, stacks.ROLLBACK}:
        return f"UPDATE_{status}"
    return f"{action}_{status}"


def arn_of(row: StackRef, region: str) -> str:
    """Return a stack's ARN."""
    return stack_arn(row["name"], row["id"], row["project_id"], region)


def tags_of(tags: list[str]) -> list[dict[str, str]]:
    """Convert a stack's `key=value` tags to Key and Value pairs."""
    pairs = (tag.partition("=") for tag in tags)
    return [{"Key": name, "Value": value} for name, _, value in pairs]


def summary(row: StackListing, region: str, *, has_previous: bool) -> dict[str, Any]:
    """Return a stack's entry for `ListStacks`."""
    return {
        "StackId": arn_of(row, region),
        "StackName": row["name"],
        "TemplateDescription": row["summary"]["description"] or None,
        "CreationTime": time_text(row["created_us"]),
        "LastUpdatedTime": time_text(row["updated_us"]),
        "DeletionTime": time_text(row["deleted_us"]),
        "StackStatus": status_of(row, has_previous=has_previous),
        "StackStatusReason": row["reason"],
        "DriftInformation": {"StackDriftStatus": "NOT_CHECKED"},
    }


def stack(
    row: StackRow,
    region: str,
    resolved: ResolvedTemplate | None,
    output_values: Mapping[str, Any],
    exported: Mapping[str, str],
) -> dict[str, Any]:
    """Return a stack's entry for `DescribeStacks`. `exported` maps output names to export names."""
    document = summary(row, region, has_previous=bool(row["previous_definition"]))
    document["Description"] = document.pop("TemplateDescription")
    document |= {
        "DisableRollback": row["disable_rollback"],
        "EnableTerminationProtection": False,
        "NotificationARNs": [],
        "Capabilities": [],
        "RollbackConfiguration": {},
        "TimeoutInMinutes": row["timeout_min"],
        "Tags": tags_of(row["tags"]),
    }
    if resolved is None:
        return document
    outputs = [
        {
            "OutputKey": name,
            "OutputValue": view.text_of(output_values[name]),
            "Description": output.description or None,
            "ExportName": exported.get(name),
        }
        for name, output in resolved.template.outputs.items()
        if output_values.get(name) is not None
    ]
    return document | {
        "Parameters": view.masked(row["definition"], parameters(resolved)),
        "Outputs": outputs,
    }


def parameters(resolved: ResolvedTemplate) -> list[dict[str, str]]:
    """Return a stack's parameter values, with hidden ones masked."""
    hidden = view.hidden_in(resolved)
    images = resolved.template.image_parameters - hidden
    return [
        {"ParameterKey": name, "ParameterValue": HIDDEN if name in hidden else view.text_of(value)}
        | ({"ResolvedValue": resolved.parameter(name)} if name in images else {})
        for name, value in resolved.parameters.items()
    ]


def resource(
    stack_row: StackRow, row: ResourceRow, region: str, *, detail: bool = False
) -> dict[str, Any]:
    """Return the CloudFormation representation of a stack resource."""
    time_field = "LastUpdatedTimestamp" if detail else "Timestamp"
    document = {
        "StackName": stack_row["name"],
        "StackId": arn_of(stack_row, region),
        "LogicalResourceId": row["name"],
        "PhysicalResourceId": row["physical_id"],
        "ResourceType": row["type"],
        time_field: time_text(row["updated_us"]),
        "ResourceStatus": f"{row['action']}_{row['status']}",
        "ResourceStatusReason": row["reason"],
        "DriftInformation": {"StackResourceDriftStatus": "NOT_CHECKED"},
    }
    return document | (
        {"Metadata": msgspec.json.encode(row["metadata"]).decode()} if detail else {}
    )


def event(stack_row: StackRow, row: EventRow, region: str) -> dict[str, Any]:
    """Return the CloudFormation representation of a stack event."""
    if row["status"] in stacks.SIGNAL_STATUSES:
        row = {**row, "action": stacks.CREATE, "status": stacks.IN_PROGRESS, "physical_id": None}
    is_stack_event = row["physical_id"] == stack_row["id"]
    return {
        "EventId": row["id"],
        "StackId": arn_of(stack_row, region),
        "StackName": stack_row["name"],
        "LogicalResourceId": row["resource_name"],
        "PhysicalResourceId": arn_of(stack_row, region) if is_stack_event else row["physical_id"],
        "ResourceType": STACK_TYPE if is_stack_event else row["resource_type"],
        "Timestamp": time_text(row["created_us"]),
        "ResourceStatus": status_of(row, has_previous=bool(stack_row["previous_definition"]))
        if is_stack_event
        else f"{row['action']}_{row['status']}",
        "ResourceStatusReason": row["reason"],
    }


def parameter_declarations(raw: Mapping[str, Any], template: Template) -> list[dict[str, Any]]:
    """Return a template's parameter declarations with their original types."""
    raw_parameters = raw.get("Parameters") or {}
    declarations = []
    for name, schema in template.parameters.items():
        default = schema.get("default")
        allowed = [
            str(value)
            for constraint in schema.get("constraints") or ()
            for value in constraint.get("allowed_values") or ()
        ]
        declarations.append(
            {
                "ParameterKey": name,
                "DefaultValue": None if default is None else view.text_of(default),
                "ParameterType": raw_parameters.get(name, {}).get("Type")
                or PARAMETER_TYPES[schema["type"]],
                "NoEcho": bool(schema.get("hidden")),
                "Description": schema.get("description"),
                "ParameterConstraints": {"AllowedValues": allowed} if allowed else None,
            }
        )
    return declarations


def changes(preview: Mapping[str, Iterable[Mapping[str, Any]]]) -> list[dict[str, Any]]:
    """Convert a `preview.changes` result to CloudFormation's change list."""
    actions = {"added": "Add", "updated": "Modify", "replaced": "Modify", "deleted": "Remove"}
    entries = []
    for change_type, action in actions.items():
        for resource_change in preview[change_type]:
            change: dict[str, Any] = {
                "Action": action,
                "LogicalResourceId": resource_change["resource_name"],
                "PhysicalResourceId": resource_change.get("physical_resource_id"),
                "ResourceType": resource_change["resource_type"],
            }
            if action == "Modify":
                change["Replacement"] = "True" if change_type == "replaced" else "False"
                change["Scope"] = ["Properties"]
                change["Details"] = _details(
                    resource_change.get("because") or (), change_type == "replaced"
                )
            entries.append({"Type": "Resource", "ResourceChange": change})
    return entries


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


def change_set(stack_row: StackRow, row: ChangeSetListing, region: str) -> dict[str, Any]:
    """Return the summary of a change set."""
    return {
        "ChangeSetId": change_set_arn(row["name"], row["id"], stack_row["project_id"], region),
        "ChangeSetName": row["name"],
        "StackId": arn_of(stack_row, region),
        "StackName": stack_row["name"],
        "Description": row["description"] or None,
        "CreationTime": time_text(row["created_us"]),
        "ExecutionStatus": row["execution"],
        "Status": row["status"],
        "StatusReason": row["reason"] or None,
    }
