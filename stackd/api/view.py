"""Stacks, resources and events as their users see them."""

from __future__ import annotations

import json
import re
from typing import Any
from urllib.parse import quote

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.route import Handler
from core.sql import rows
from core.sql.rows import Row
from stackd.db import stacks
from stackd.db.software_configs import time_text
from stackd.fault import MALFORMED_VALUE_ERRORS, TemplateFault, reraise_programming_error
from stackd.resources.amazon_user import ACCESS_KEY
from stackd.resources.base import physical_resource_name
from stackd.resources.nested import Nested
from stackd.resources.registry import kind_of
from stackd.service import Service
from stackd.template import masking
from stackd.template.definition import ResolvedTemplate
from stackd.template.hot import Output
from stackd.template.masking import HIDDEN
from stackd.validation.preview import Changes

SIGNAL = r"rsw1\.[\w=-]+"


async def render_outputs(service: Service, call: ApiRequest, value: Any) -> Any:
    """What stacks tell; who may not signal gets no address at which anybody may, and no key that writes to buckets."""
    project_id, resources = call.identity.project_id, stacks.RESOURCES
    if call.may("resource:signal", {"project_id": project_id}):
        return value
    own = sa.select(stacks.TABLE.c.id).where(stacks.TABLE.c.project_id == project_id)
    of_keys = resources.c.kind == ACCESS_KEY, resources.c.stack_id.in_(own)
    async with service.database.read() as db:
        held = await rows.fetch_all(db, sa.select(resources.c.data).where(*of_keys))
    keys = (re.escape(one["data"]["key"]) for one in held if one["data"].get("key"))
    return await service.offload(masking.masked, value, re.compile("|".join((SIGNAL, *keys))))


def for_readers(service: Service, handler: Handler) -> Handler:
    """An operation that shows something: the same, wherever a template has put such an address or key."""

    async def answer(call: ApiRequest) -> Any:
        found = await handler(call)
        is_whole = isinstance(found, ApiResponse)  # the way to somewhere else
        return found if is_whole else await render_outputs(service, call, found)

    return answer


def url(call: ApiRequest, row: Row, *more: str) -> str:
    """Where a stack is, or something of it."""
    parts = ("v1", row["project_id"], "stacks", quote(row["name"], safe=""), row["id"], *more)
    return call.url(*parts)


def links(call: ApiRequest, row: Row, *more: str) -> list[dict[str, str]]:
    """As Heat gives them."""
    return [{"href": url(call, row, *more), "rel": "self"}]


def masked(row: Row, value: Any) -> Any:
    """A part of a stack without what the stack around it hides. Pure; long for some templates."""
    secrets = row["wanted"].get("secrets")
    return masking.masked(value, masking.Texts(secrets)) if secrets else value


def changes(row: Row, found: Changes) -> Changes:
    """The same of a preview, whose own words stay whatever is hidden. Pure."""
    values = masked(row, [[list(one.values()) for one in several] for several in found.values()])
    return {
        what: [dict(zip(*pair, strict=True)) for pair in zip(several, told, strict=True)]
        for (what, several), told in zip(found.items(), values, strict=True)
    }


BRIEF = sa.select(  # all of a stack but its templates, which may be megabytes
    *(one for one in stacks.TABLE.c if one.name not in {"wanted", "former"})
)


def render_summary(call: ApiRequest, row: Row) -> dict[str, Any]:
    """A stack in a list; who sees all projects sees whose it is."""
    whose = {"project": row["project_id"]} if call.may("stacks:global_index") else {}
    return {
        "id": row["id"],
        **whose,
        "links": links(call, row),
        "stack_name": row["name"],
        "description": row["brief"]["description"],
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


def about(one: Output) -> str:
    """What an output is, in its template's words or Heat's own. Pure."""
    return one.description or "No description given"


def output(design: ResolvedTemplate, name: str, outputs: stacks.Outputs) -> dict[str, Any]:
    """One thing that a stack tells, or why it does not."""
    found = {
        "output_key": name,
        "description": about(design.template.outputs[name]),
        "output_value": outputs.values.get(name),
    }
    why = outputs.failures.get(name)
    return found if why is None else {**found, "output_error": why}


def full(
    call: ApiRequest, row: Row, design: ResolvedTemplate | None, outputs: stacks.Outputs
) -> dict[str, Any]:
    """A stack with its parameters and outputs."""
    parameters = dict(stacks.facts_of(row))
    told = []
    if design is not None:
        hidden = hidden_in(design)
        values = {
            name: HIDDEN if name in hidden else one for name, one in design.parameters.items()
        }
        texts = {name: text_of(one) for name, one in values.items()}
        for name, text in texts.items():
            is_json = design.template.parameters[name]["type"] == "json" and name not in hidden
            if is_json and masked(row, text) == text:  # a secret is known by its plain text
                texts[name] = json.dumps(values[name])
        parameters |= masked(row, texts)
        told = [output(design, name, outputs) for name in design.template.outputs]
    description = "" if design is None else design.template.description
    return {
        **render_summary(call, {**row, "brief": {"description": description}}),
        "parameters": parameters,
        "outputs": told,
        "template_description": description or "No description",
        "capabilities": [],
        "notification_topics": [],
        "disable_rollback": row["disable_rollback"],
        "timeout_mins": row["timeout_min"],
    }


def hidden_in(design: ResolvedTemplate) -> set[str]:
    """Parameters whose values are not to be shown."""
    return {name for name, one in design.template.parameters.items() if one.get("hidden")}


def text_of(value: Any) -> str:
    """A parameter's value as text."""
    if isinstance(value, list) and all(isinstance(one, str) for one in value):
        return ",".join(value)
    return value if isinstance(value, str) else str(value)


def resource(call: ApiRequest, owner: Row, row: Row, *, detail: bool = False) -> dict[str, Any]:
    """A resource of a stack."""
    found = {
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
            {"href": url(call, owner, "resources", quote(row["name"], safe="")), "rel": "self"},
            {"href": url(call, owner), "rel": "stack"},
        ],
    }
    if row["physical_id"] and isinstance(kind_of(row["kind"], row["name"]), Nested):
        inner = {
            **owner,
            "name": physical_resource_name(owner["name"], row),
            "id": row["physical_id"],
        }
        found["links"].append({"href": url(call, inner), "rel": "nested"})
    if detail:
        found |= {"attributes": row["attributes"], "description": ""}
    return found


def event(call: ApiRequest, owner: Row, row: Row, *more: dict[str, str]) -> dict[str, Any]:
    """Something that has happened; `more` are links."""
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
            {"href": url(call, owner, "resources", name, "events", row["id"]), "rel": "self"},
            {"href": url(call, owner, "resources", name), "rel": "resource"},
            {"href": url(call, owner), "rel": "stack"},
            *more,
        ],
    }


def designed(row: Row) -> ResolvedTemplate | None:
    """What a stack is to be; None when its template was never right."""
    try:
        return stacks.design_of(row)
    except TemplateFault:
        return None
    except MALFORMED_VALUE_ERRORS as error:
        reraise_programming_error(error)
        return None
