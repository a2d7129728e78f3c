"""Validation of the template and tags of a stack request."""

from __future__ import annotations

from typing import Any

import msgspec

from core.api.fault import bad_request
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import ResolvedTemplate, StackDefinition
from ringstack.services.orchestration.validation.nested import validate_tree


def stored_definition(definition: StackDefinition, resolved: ResolvedTemplate) -> StoredDefinition:
    """Return the definition to store, with only the imports that the template uses."""
    for name in resolved.template.outputs:
        resolved.output(name)
    imports = {name: definition.imports[name] for name in sorted(resolved.imported_names)}
    stored: StoredDefinition = msgspec.to_builtins(
        msgspec.structs.replace(definition, imports=imports)
    )
    return stored


def validate_stack(service: Service, row: StackRow) -> ResolvedTemplate:
    """Resolve a stack's template and validate all resources. Raises TemplateFault."""
    resolved = stacks.resolve_template(row)
    validate_tree(service, row, resolved)
    if resolved.environment.event_sinks and service.messaging.client is None:
        raise TemplateFault("the messaging service is disabled", "environment.event_sinks")
    return resolved


def parse_tags(value: Any) -> list[str]:
    """Return the tags in a list or a comma-separated string. Raises Fault 400."""
    tags = value.split(",") if isinstance(value, str) else value or []
    if not isinstance(tags, list) or any(
        not isinstance(tag, str) or len(tag) > 80 or "," in tag for tag in tags
    ):
        raise bad_request(
            "Invalid tags: each tag must be a string of at most 80 characters without a comma."
        )
    return [tag for tag in tags if tag]
