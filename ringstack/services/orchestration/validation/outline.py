"""Outline of the resources a template would create, including nested stacks.

Previews and validation use it. It calls no other service.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import msgspec

from core.json_types import JsonObject
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.resources.nested import (
    SIZE_PROPERTIES,
    UPDATE_POLICY,
    NestedStack,
    TemplateResource,
)
from ringstack.services.orchestration.resources.registry import resolve_resource
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.resource import ResourceRow, blank_resource
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template import resolver
from ringstack.services.orchestration.template.definition import ResolvedTemplate
from ringstack.services.orchestration.template.hot import RESOURCES_MAX
from ringstack.services.orchestration.template.languages import parse_template
from ringstack.services.orchestration.validation.preview import to_preview_value

STRUCTURAL_PROPERTIES = (
    *SIZE_PROPERTIES,
    "parameters",
    "resource",
    "resource_def",
    "resources",
    "servers",
)
PLACEHOLDER_ID = "None"  # Placeholder ID of a stack that does not exist.
# Limit on the resolved properties of a stack and its nested stacks in one request.
CHARS_MAX = 4 * resolver.RESULT_CHARS_MAX


class ResourceBudget:
    """Limit on the number and total size of resources in a stack and its nested stacks.

    A few templates that include each other can produce any number of resources, so the count has
    the same limit as at stack creation. The size is limited because one request holds all of these
    resources in memory.
    """

    def __init__(self) -> None:
        self._resources_left, self._property_chars = RESOURCES_MAX, 0
        self._templates: list[ResolvedTemplate] = []

    def charge(self, resolved: ResolvedTemplate) -> None:
        """Add a stack's resource count and size to the totals. Raises TemplateFault at a limit."""
        self._resources_left -= len(resolved.resources)
        if self._resources_left < 0:
            text = f"Maximum resources per stack exceeded ({RESOURCES_MAX})."
            raise TemplateFault(text, kind="RequestLimitExceeded")
        self._templates.append(resolved)
        self._property_chars += resolver.json_size(
            [resource.properties for resource in resolved.resources.values()]
        )
        if (
            self._property_chars + sum(template.output_size for template in self._templates)
            > CHARS_MAX
        ):
            text = "The nested stacks contain too much data for one response."
            raise TemplateFault(text, kind="RequestLimitExceeded")


def resolve_nested(
    service: Service, stack: StackRow, resolved: ResolvedTemplate, name: str
) -> tuple[StackRow, ResolvedTemplate] | None:
    """Return the row and resolved template of the nested stack of resource `name`.

    Return None if the resource is not a nested stack or its template cannot be resolved yet.
    """
    type_name, resource_type, properties = resolve_resource(resolved, name)
    if not isinstance(resource_type, NestedStack) or _has_unknown_structure(
        resource_type, properties
    ):
        return None
    row: ResourceRow = {
        **blank_resource(),
        "id": PLACEHOLDER_ID,
        "name": name,
        "type": resolved.resources[name].type,
        "resolved_type": type_name,
    }
    try:
        definition = resource_type.nested_definition(
            ResourceContext(service, stack, row, to_preview_value(properties))
        )
        files = stacks.load_definition(stack["definition"]).files
        environment = definition.environment
        # Undeclared parameters are rejected at creation.
        declared = parse_template(definition.template).parameters
        values = {key: value for key, value in environment.parameters.items() if key in declared}
        unknown_names = [
            key for key, value in values.items() if value == to_preview_value(resolver.UNKNOWN)
        ]
        environment = msgspec.structs.replace(environment, parameters=values)
        definition = msgspec.structs.replace(definition, files=files, environment=environment)
        nested: StackRow = {
            **stack,
            "name": f"{stack['name']}-{name}",
            "definition": msgspec.to_builtins(definition),
        }
        return nested, ResolvedTemplate(
            definition,
            stacks.pseudo_parameters(nested),
            evaluate=resolved.evaluate,
            unknown=unknown_names,
        )
    except TemplateFault:
        return None


def _has_unknown_structure(resource_type: NestedStack, properties: JsonObject) -> bool:
    """Return True if a property that determines the nested template is not known yet."""
    if isinstance(resource_type, TemplateResource):  # Its properties are only parameter values.
        return False
    return any(
        properties.get(name) is resolver.UNKNOWN for name in STRUCTURAL_PROPERTIES
    ) or resolver.has_unknown([properties.get(UPDATE_POLICY), properties.get("rolling_updates")])


def outline(service: Service, stack: StackRow, resolved: ResolvedTemplate) -> list[Any]:
    """List all resources in the format of Heat's preview.

    A nested stack is represented by the list of its own resources.

    Raises:
        TemplateFault: The template is invalid or too large.
    """
    return _outline(service, stack, resolved, "", ResourceBudget(), stacks.DEPTH_MAX)


def _outline(
    service: Service,
    stack: StackRow,
    resolved: ResolvedTemplate,
    parent: str,
    budget: ResourceBudget,
    depth: int,
) -> list[Any]:
    budget.charge(resolved)
    dependents = defaultdict[str, list[str]](list)
    for name, dependencies in resolved.dependencies.items():
        for dependency in dependencies:
            dependents[dependency].append(name)
    entries: list[Any] = []
    for name, definition in resolved.resources.items():
        nested = resolve_nested(service, stack, resolved, name) if depth else None
        if nested is not None:
            entries.append(_outline(service, *nested, name, budget, depth - 1))
            continue
        _, resource_type, properties = resolve_resource(resolved, name)
        identity = {
            "stack_name": stack["name"],
            "stack_id": PLACEHOLDER_ID,
            "tenant": stack["project_id"],
        }
        entries.append(
            {
                "resource_name": name,
                "resource_type": definition.type,
                "resource_action": "INIT",
                "resource_status": "COMPLETE",
                **dict.fromkeys(("resource_status_reason", "physical_resource_id"), ""),
                **dict.fromkeys(("creation_time", "updated_time")),
                "description": "",
                "stack_name": stack["name"],
                "stack_identity": {**identity, "path": ""},
                "resource_identity": {**identity, "path": f"/resources/{name}"},
                "required_by": sorted(dependents[name]),
                "properties": to_preview_value(properties),
                "attributes": dict.fromkeys(resource_type.attributes),
                "metadata": {},
                **({"parent_resource": parent} if parent else {}),
            }
        )
    return entries
