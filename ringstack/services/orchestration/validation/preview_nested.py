"""Preview of a stack update that includes nested stacks."""

from __future__ import annotations

import logging
from typing import NamedTuple

import msgspec

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.engine.stack_actions import drifted_properties
from ringstack.services.orchestration.resources import references
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.resources.registry import (
    UnsupportedUpdate,
    resolve_resource,
    stored_type,
)
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import ResolvedTemplate, secrets_of
from ringstack.services.orchestration.template.resolver import Evaluate
from ringstack.services.orchestration.template.yaql_client import YaqlEvaluator
from ringstack.services.orchestration.validation import preview
from ringstack.services.orchestration.validation.outline import ResourceBudget

log = logging.getLogger("ringstack.stacks")


class Level(NamedTuple):
    """The changes to the resources of one stack, and the hidden values to mask in them."""

    stack_name: str
    parent_resource: str  # Empty for the root stack.
    secrets: tuple[str, ...]
    changes: preview.Changes


async def preview_tree(service: Service, stack: StackRow, budget: ResourceBudget) -> list[Level]:
    """Preview the update in `stack` and in all nested stacks updated in place.

    A nested stack is skipped if its properties are unknown or its template has not been fetched.

    Raises:
        Refused: The update is invalid.
        Unavailable: A service is unavailable.
    """
    result: list[Level] = []
    await _preview_stack(service, stack, budget, YaqlEvaluator(), result)
    return result


async def _preview_stack(
    service: Service,
    stack: StackRow,
    budget: ResourceBudget,
    evaluate: Evaluate,
    result: list[Level],
    parent_resource: str = "",
) -> ResolvedTemplate:
    """Preview the update of a stack and its nested stacks, appending their changes to `result`.

    Return the stack's resolved template with the predicted resource attributes. The yaql
    expressions of all these stacks share the CPU time limit of `evaluate`.
    """
    async with service.database.read() as db:
        resource_rows = await stacks.list_resources(db, stack["id"])
    definition = await service.offload(stacks.load_definition, stack["definition"])
    resolved = await service.offload(
        lambda: ResolvedTemplate(definition, stacks.pseudo_parameters(stack), evaluate=evaluate)
    )
    await service.offload(budget.charge, resolved)
    secrets = await service.offload(secrets_of, definition)
    changes: preview.Changes = {}
    result.append(Level(stack["name"], parent_resource, secrets, changes))
    live = (
        await _drift_by_row(service, stack, resolved, resource_rows) if resolved.converges else {}
    )
    for row_id, unchanged in (
        await _unchanged_references(service, stack, resolved, resource_rows)
    ).items():
        live[row_id] = unchanged | live.get(row_id, {})
    steps = preview.steps(resolved, resource_rows, changes, live)
    while step := await service.offload(lambda: next(steps, None)):
        row, resource_type, properties = step
        if resource_type.disruption(properties, ()) == "unknown":
            continue
        context = ResourceContext(service, stack, row, properties)
        await resource_type.plan_nested_update(context)
        nested_definition = msgspec.to_builtins(
            await service.offload(resource_type.nested_definition, context)
        )
        nested: StackRow = {
            **await resource_type.nested_stack(context),
            "definition": nested_definition,
            # These determine the nested stack's rights.
            "user_id": stack["user_id"],
            "action": stack["action"],
        }
        nested = stacks.with_files(nested, stack["definition"]["files"])
        nested_template = await _preview_stack(
            service, nested, budget, evaluate, result, row["name"]
        )
        preview.record_prediction(
            resolved,
            row,
            await service.offload(resource_type.predict_attributes, context, nested_template),
        )
    return resolved


async def _unchanged_references(
    service: Service, stack: StackRow, resolved: ResolvedTemplate, resources: list[ResourceRow]
) -> dict[str, JsonObject]:
    """Return, by resource row ID, the changed properties that still refer to the same object.

    An example is an image that changes from its name to its ID. Values that depend on another
    resource are not included. See `references.equivalent_properties`.
    """
    result = {}
    for row in resources:
        name = row["name"]
        if row["replaced"] or row["physical_id"] is None or name not in resolved.resources:
            continue
        if references.has_references(stored_type(row).properties):
            type_name, _, properties = await service.offload(resolve_resource, resolved, name)
            context = ResourceContext(service, stack, row, row["properties"])
            result[row["id"]] = await references.equivalent_properties(
                context, type_name, properties
            )
    if result:
        resolved.reset_budget(resolved.evaluate)  # The preview evaluates the same properties again.
    return result


async def check_update_supported(service: Service, stack: StackRow) -> None:
    """Raise UnsupportedUpdate if the update changes an immutable property.

    The check covers the same nested stacks as a preview. The engine repeats it for each resource.
    """
    try:
        await preview_tree(
            service,
            {**stack, "definition": {**stack["definition"], "converge": False}},
            ResourceBudget(),
        )
    except UnsupportedUpdate:
        raise
    except Refused as error:
        # The size limits of a preview do not apply to an update, and the engine reports every
        # other error on the resource that causes it.
        log.info(
            "update of stack %s was only partly checked: %s", stack["id"], type(error).__name__
        )


async def _drift_by_row(
    service: Service, stack: StackRow, resolved: ResolvedTemplate, resource_rows: list[ResourceRow]
) -> dict[str, JsonObject]:
    """Return the drifted properties by resource ID.

    If a resource no longer exists, its row in `resource_rows` is set to CHECK FAILED in memory, as
    the real update would set it.

    Raises:
        Refused: A service rejected the lookup.
        Unavailable: A service is unavailable.
    """
    drift_by_id = {}
    for row in resource_rows:
        name = row["name"]
        if row["replaced"] or name not in resolved.resources:
            continue
        type_name = resolved.environment.type_of(name, resolved.resources[name].type)
        try:
            context = ResourceContext(service, stack, row, row["properties"])
            drift_by_id[row["id"]] = await drifted_properties(resolved, context, type_name)
        except NotFound:
            row |= {"action": stacks.CHECK, "status": stacks.FAILED}
        except Refused as error:
            raise Refused(error.code, f"resources.{name}: {error.message}") from None
    return drift_by_id
