"""API representations of stacks, resources and events."""

from __future__ import annotations

import json
import re
from typing import Any
from urllib.parse import quote

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.route import Handler
from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.orchestration.adopted_data import CREDENTIAL_CHARS_MAX, CREDENTIAL_CHARS_MIN
from ringstack.services.orchestration.api.hidden_parameters import generated_secrets
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.db.software_configs import time_text
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.aws.user import ACCESS_KEY
from ringstack.services.orchestration.resources.base import physical_resource_name
from ringstack.services.orchestration.resources.nested import NestedStack
from ringstack.services.orchestration.resources.registry import deletion_policy_of, stored_type
from ringstack.services.orchestration.resources.wait_conditions import SECRET_PATTERN
from ringstack.services.orchestration.resources.zaqar import SIGNED_URL
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.tables.event import EventRow
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackListing, StackRef, StackRow
from ringstack.services.orchestration.template import masking
from ringstack.services.orchestration.template.definition import ResolvedTemplate
from ringstack.services.orchestration.template.hot import Output
from ringstack.services.orchestration.template.masking import HIDDEN
from ringstack.services.orchestration.validation.preview import Changes
from ringstack.services.orchestration.validation.preview_nested import Level


async def mask_credentials(service: Service, call: ApiRequest, value: Any) -> Any:
    """Mask signal URLs, access keys and queue signatures if the caller may not send signals."""
    project_id, resources = call.identity.project_id, stacks.RESOURCES
    if call.is_allowed("resource:signal", {"project_id": project_id}):
        return value
    project_stacks = sa.select(stacks.TABLE.c.id).where(stacks.TABLE.c.project_id == project_id)
    is_access_key = (
        resources.c.resolved_type.in_((ACCESS_KEY, SIGNED_URL)),
        resources.c.stack_id.in_(project_stacks),
    )
    key = resources.c.data["key"].as_string()
    # An earlier release adopted any value as a key.
    is_credential = sa.func.length(key).between(CREDENTIAL_CHARS_MIN, CREDENTIAL_CHARS_MAX)
    async with service.database.read() as db:
        keys = await rows.fetch_values(db, sa.select(key).where(*is_access_key, is_credential))
        generated = await generated_secrets(db, project_id)
    matcher = masking.SecretMatcher([*map(str, keys), *generated], re.compile(SECRET_PATTERN))
    return await service.offload(masking.masked, value, matcher)


def with_masked_credentials(service: Service, handler: Handler) -> Handler:
    """Wrap a handler to mask signal URLs and access keys anywhere in its response."""

    async def wrapper(call: ApiRequest) -> Any:
        result = await handler(call)
        is_redirect = isinstance(result, ApiResponse)  # A redirect, which has no body to mask.
        return result if is_redirect else await mask_credentials(service, call, result)

    return wrapper


def url(call: ApiRequest, row: StackRef, *subpath: str) -> str:
    """Return the URL of a stack or of a path below it."""
    parts = ("v1", row["project_id"], "stacks", quote(row["name"], safe=""), row["id"], *subpath)
    return call.url(*parts)


def links(call: ApiRequest, row: StackRef, *subpath: str) -> list[dict[str, str]]:
    """Return the `links` list of a stack in Heat's format."""
    return [{"href": url(call, row, *subpath), "rel": "self"}]


def masked(definition: StoredDefinition, value: Any) -> Any:
    """Return `value` with the hidden values that a stack received from its parent masked.

    This can be slow for large templates.
    """
    secrets = definition.get("secrets")
    return masking.masked(value, masking.SecretMatcher(secrets)) if secrets else value


def masked_changes(level: Level) -> Changes:
    """Mask hidden values in an update preview, leaving its keys unchanged."""
    preview = level.changes
    values = masked(
        {"secrets": level.secrets},
        [[list(entry.values()) for entry in entries] for entries in preview.values()],
    )
    return {
        change_type: [
            dict(zip(*pair, strict=True)) for pair in zip(entries, masked_values, strict=True)
        ]
        for (change_type, entries), masked_values in zip(preview.items(), values, strict=True)
    }


SELECT_SUMMARY = sa.select(*(stacks.TABLE.c[name] for name in StackListing.__annotations__))


def render_summary(call: ApiRequest, row: StackListing) -> dict[str, Any]:
    """Return a stack's list entry. Callers that see all projects also get its project."""
    project_field = {"project": row["project_id"]} if call.is_allowed("stacks:global_index") else {}
    return {
        "id": row["id"],
        **project_field,
        "links": links(call, row),
        "stack_name": row["name"],
        "description": row["summary"]["description"],
        "creation_time": time_text(row["created_us"]),
        "updated_time": time_text(row["updated_us"]),
        "deletion_time": time_text(row["deleted_us"]),
        "stack_status": f"{row['action']}_{row['status']}",
        "stack_status_reason": row["reason"],
        "stack_owner": row["user_name"],
        "parent": row["owner_id"],
        "stack_user_project_id": row["project_id"],
        "tags": row["tags"] or None,
    }


def output_description(declared: Output) -> str:
    """Return an output's description, or Heat's default text."""
    return declared.description or "No description given"


def output(resolved: ResolvedTemplate, name: str, outputs: stacks.Outputs) -> dict[str, Any]:
    """Return one stack output with its value and any evaluation error."""
    document = {
        "output_key": name,
        "description": output_description(resolved.template.outputs[name]),
        "output_value": outputs.values.get(name),
    }
    error = outputs.failures.get(name)
    return document if error is None else {**document, "output_error": error}


def render_stack(
    call: ApiRequest, row: StackRow, resolved: ResolvedTemplate | None, outputs: stacks.Outputs
) -> dict[str, Any]:
    """Return a stack's details, including its parameters and outputs."""
    parameters = dict(stacks.pseudo_parameters(row))
    output_documents = []
    if resolved is not None:
        hidden = hidden_in(resolved)
        values = {
            name: HIDDEN if name in hidden else value for name, value in resolved.parameters.items()
        }
        texts = {name: text_of(value) for name, value in values.items()}
        for name, text in texts.items():
            is_json = resolved.template.parameters[name]["type"] == "json" and name not in hidden
            # Secrets are matched in the plain text form, before JSON encoding.
            if is_json and masked(row["definition"], text) == text:
                texts[name] = json.dumps(values[name])
        parameters |= masked(row["definition"], texts)
        output_documents = [output(resolved, name, outputs) for name in resolved.template.outputs]
    description = "" if resolved is None else resolved.template.description
    return {
        **render_summary(call, row),
        "description": description,
        "parameters": parameters,
        "outputs": output_documents,
        "template_description": description or "No description",
        "capabilities": [],
        "notification_topics": [],
        "disable_rollback": row["disable_rollback"],
        "timeout_mins": row["timeout_min"],
    }


def hidden_in(resolved: ResolvedTemplate) -> set[str]:
    """Return the names of the hidden parameters."""
    return {name for name, schema in resolved.template.parameters.items() if schema.get("hidden")}


def text_of(value: Any) -> str:
    """Format a parameter value as a string."""
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        return ",".join(value)
    return value if isinstance(value, str) else str(value)


def resource(
    call: ApiRequest, stack: StackRow, row: ResourceRow, *, detail: bool = False
) -> dict[str, Any]:
    """Return the API representation of a stack resource."""
    document: JsonObject = {
        "resource_name": row["name"],
        "logical_resource_id": row["name"],
        "physical_resource_id": row["physical_id"] or "",
        "resource_type": row["type"],
        "resource_status": f"{row['action']}_{row['status']}",
        "resource_status_reason": row["reason"],
        "creation_time": time_text(row["created_us"]),
        "updated_time": time_text(row["updated_us"]),
        "required_by": [],
        "links": [
            {"href": url(call, stack, "resources", quote(row["name"], safe="")), "rel": "self"},
            {"href": url(call, stack), "rel": "stack"},
        ],
    }
    if row["physical_id"] and isinstance(stored_type(row), NestedStack):
        nested: StackRef = {
            "project_id": stack["project_id"],
            "name": physical_resource_name(stack["name"], row),
            "id": row["physical_id"],
        }
        document["links"].append({"href": url(call, nested), "rel": "nested"})
    if detail:
        document |= {"attributes": row["attributes"], "description": ""}
        document["deletion_policy"] = deletion_policy_of(row)
    return document


def event(
    call: ApiRequest, stack: StackRef, row: EventRow, *extra_links: dict[str, str]
) -> dict[str, Any]:
    """Return the API representation of an event. `extra_links` holds additional links."""
    name = quote(row["resource_name"], safe="")
    return {
        "id": row["id"],
        "resource_name": row["resource_name"],
        "logical_resource_id": row["resource_name"],
        "physical_resource_id": row["physical_id"],
        "resource_status": f"{row['action']}_{row['status']}",
        "resource_status_reason": row["reason"],
        "event_time": time_text(row["created_us"]),
        "links": [
            {"href": url(call, stack, "resources", name, "events", row["id"]), "rel": "self"},
            {"href": url(call, stack, "resources", name), "rel": "resource"},
            {"href": url(call, stack), "rel": "stack"},
            *extra_links,
        ],
    }


def resolve_or_none(row: StackRow) -> ResolvedTemplate | None:
    """Return a stack's resolved template, or None if the template is invalid."""
    try:
        return stacks.resolve_template(row)
    except (TemplateFault, RecursionError):
        return None
