"""Stack export, abandon and adopt, which transfer resources without deleting them."""

from __future__ import annotations

from typing import Final

from core.api.body import decode_json
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration import admin_rights
from ringstack.services.orchestration.adopted_data import adoptable_data, check_resources
from ringstack.services.orchestration.db import exports, stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.request_bodies import StackBody
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.documents import ExportedResource, StackExport
from ringstack.services.orchestration.tables.resource import ResourceRow, blank_resource
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.hot import check_limits, load_document, section

DEFINITION_FIELDS: Final = ("template", "environment", "files")
NO_RESOURCE_ID = "Resource ID was not provided."  # Heat's message.
# Heat exports a nested stack without a `resource_id`. This stands in until the stack is adopted.
NESTED_STACK = "(nested stack)"


async def export_stack(db: Connection, row: StackRow) -> StackExport:
    """Return a stack in Heat's `abandon` and `export` format.

    Nested stacks appear among its resources.
    """
    nested_rows = await rows.filter_in(db, stacks.TABLE, "owner_id", [row["id"]], "created_us")
    nested_by_id = {nested["id"]: nested for nested in nested_rows if not nested["deleted_us"]}
    resources: dict[str, ExportedResource] = {}
    for resource in await stacks.list_resources(db, row["id"]):
        if resource["replaced"]:
            continue
        resources[resource["name"]] = {
            "name": resource["name"],
            "type": resource["type"],
            "action": resource["action"],
            "status": resource["status"],
            "metadata": resource["metadata"],
            "resource_id": resource["physical_id"],
            "resource_data": resource["data"],
        }
        if resource["physical_id"] in nested_by_id:
            nested_export = await export_stack(db, nested_by_id[resource["physical_id"]])
            resources[resource["name"]]["resources"] = nested_export["resources"]
    return {
        "name": row["name"],
        "id": row["id"],
        "action": row["action"],
        "status": row["status"],
        "project_id": row["project_id"],
        "tags": row["tags"],
        "template": row["definition"]["template"],
        "environment": row["definition"]["environment"],
        "files": row["definition"]["files"],
        "stack_user_project_id": row["project_id"],
        "resources": resources,
    }


async def abandon_stack(db: Connection, service: Service, row: StackRow) -> None:
    """Mark a stack and its nested stacks as deleted, leaving the physical resources."""
    nested_rows = await rows.filter_in(db, stacks.TABLE, "owner_id", [row["id"]], "created_us")
    for nested in nested_rows:
        if not nested["deleted_us"]:
            await abandon_stack(db, service, nested)
    await rows.delete(db, stacks.RESOURCES, stacks.RESOURCES.c.stack_id == row["id"])
    await exports.remove(db, row["id"])
    deleted_columns: Partial[StackRow] = {
        "reason": "Stack was abandoned",
        "action": stacks.DELETE,
        "status": stacks.COMPLETE,
        "deleted_us": service.now_us(),
    }
    await stacks.update_stack(db, service, row, **deleted_columns)


def merge_adopt_data(body: StackBody) -> tuple[StackBody, JsonObject]:
    """Merge `adopt_stack_data` into a request body.

    Returns:
        The body with the adopted template, environment and files, and the resources to adopt.

    Raises:
        TemplateFault: The adoption data is invalid.
    """
    adopt_data = body.get("adopt_stack_data")
    if not adopt_data:
        return body, {}
    # Try JSON first, because with its files the data may exceed the template size limit.
    try:
        data = decode_json(adopt_data.encode()) if isinstance(adopt_data, str) else adopt_data
    except ValueError:
        data = load_document(adopt_data, "adopt_stack_data")
    data = section(data, "adopt_stack_data")
    if not data.get("template"):
        raise TemplateFault("adopt_stack_data has no template")
    resources = section(data.get("resources"), "adopt_stack_data.resources")
    check_limits(resources, "adopt_stack_data")
    check_resources(resources)
    merged = body.copy()
    for field in DEFINITION_FIELDS:
        if data.get(field):
            merged[field] = data[field]
    return merged, resources


async def adopt(db: Connection, service: Service, stack: StackRow, resources: JsonObject) -> None:
    """Insert a database row for each existing resource that a new stack adopts.

    Call this before the stack's first reconcile pass. Images and backups from stack snapshots are
    not adopted; they still belong to the original stack.
    """
    now_us = service.now_us()
    resource_rows: list[ResourceRow] = [
        {
            **blank_resource(),
            "id": service.new_id(),
            "stack_id": stack["id"],
            "name": str(name)[:255],
            "type": str(resource.get("type"))[:255],
            "resolved_type": "OS::Heat::None",
            "physical_id": str(resource.get("resource_id") or NESTED_STACK)[:255],
            "deletion_policy": "Retain",  # Until the physical resource has been found.
            "data": {
                **adoptable_data(resource, name),
                **({"within": resource["resources"]} if resource.get("resources") else {}),
                admin_rights.MEMBER_SUPPLIED: not stack["definition"].get("admins"),
            },
            "created_us": now_us,
            "updated_us": now_us,
        }
        for name, resource in resources.items()
        if section(resource, str(name)).get("resource_id")
        or "resources" in section(resource, str(name))
    ]
    await rows.insert_all(db, stacks.RESOURCES, resource_rows)
