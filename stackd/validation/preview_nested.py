"""What an update would do in the stacks within, too."""

from __future__ import annotations

import logging

import msgspec

from core.errors import NotFound, Refused
from core.sql.rows import Row
from stackd.db import stacks
from stackd.engine.stack_actions import drift
from stackd.fault import MALFORMED_VALUE_ERRORS, reraise_programming_error
from stackd.resources import references
from stackd.resources.amazon_stack import AmazonStack
from stackd.resources.base import ResourceContext
from stackd.resources.registry import UnsupportedUpdate, kind_of, properties_of
from stackd.service import Service
from stackd.template.definition import ResolvedTemplate, secrets_of
from stackd.template.functions import Evaluate, has_unknown
from stackd.template.yaql_client import Expressions
from stackd.validation import preview
from stackd.validation.outline import ResourceBudget

log = logging.getLogger("ringstack.stacks")

Level = tuple[Row, preview.Changes]  # a stack, and what becomes of its resources


async def levels(service: Service, stack: Row, room: ResourceBudget) -> list[Level]:
    """Of a stack that is to be what its row says, and of all within it that are changed in place. Raises Refused, Unavailable.

    One whose properties are known later, or whose template is still to be fetched, is not looked into.
    """
    found: list[Level] = []
    await _look_into(service, stack, room, Expressions(), found)
    return found


async def _look_into(
    service: Service, stack: Row, room: ResourceBudget, evaluate: Evaluate, found: list[Level]
) -> ResolvedTemplate:
    """Its design, which knows what will be there. Expressions of all levels share their time."""
    async with service.database.read() as db:
        held = await stacks.resources_of(db, stack["id"])
    asked = await service.offload(stacks.load_definition, stack["wanted"])
    design = await service.offload(
        lambda: ResolvedTemplate(asked, stacks.facts_of(stack), evaluate=evaluate)
    )
    await service.offload(room.take, design)
    secrets = await service.offload(secrets_of, asked)
    changes: preview.Changes = {}
    found.append(({**stack, "wanted": {"secrets": secrets}}, changes))
    live = await _live(service, stack, design, held) if design.converges else {}
    for row_id, unchanged in (await _unchanged_references(service, stack, design, held)).items():
        live[row_id] = unchanged | live.get(row_id, {})
    steps = preview.steps(design, held, changes, live)
    while step := await service.offload(next, steps, None):
        row, kind, properties = step
        if isinstance(kind, AmazonStack) or has_unknown(properties):
            continue
        task = ResourceContext(service, stack, row, properties)
        await kind.plan(task)
        wanted = msgspec.to_builtins(await service.offload(kind.wanted, task))
        inner = {**await kind.inner(task), "wanted": wanted, "parent_resource": row["name"]}
        inner |= {name: stack[name] for name in ("user_id", "action")}  # whose rights it has
        inner = stacks.with_files(inner, stack["wanted"]["files"])
        within = await _look_into(service, inner, room, evaluate, found)
        preview.foresee(design, row, await service.offload(kind.foreseen, task, within))
    return design


async def _unchanged_references(
    service: Service, stack: Row, design: ResolvedTemplate, resources: list[Row]
) -> dict[str, Row]:
    """Return `references.unchanged` by row ID, for values that no other resource determines."""
    result = {}
    for row in resources:
        name = row["name"]
        if row["replaced"] or row["physical_id"] is None or name not in design.resources:
            continue
        if references.has_references(kind_of(row["kind"], name).properties):
            target, _, properties = await service.offload(properties_of, design, name)
            task = ResourceContext(service, stack, row, row["properties"])
            result[row["id"]] = await references.unchanged(task, target, properties)
    if result:
        design.afresh(design.evaluate)  # The preview evaluates the same properties again.
    return result


async def check_update_supported(service: Service, stack: Row) -> None:
    """Raise UnsupportedUpdate if the update in `stack` changes a property that cannot change.

    The check covers the same nested stacks as a preview. The engine repeats it for each resource.
    """
    try:
        await levels(
            service, {**stack, "wanted": {**stack["wanted"], "converge": False}}, ResourceBudget()
        )
    except UnsupportedUpdate:
        raise
    except (Refused, *MALFORMED_VALUE_ERRORS) as error:
        if not isinstance(error, Refused):
            reraise_programming_error(error)
        # The size limits of a preview do not apply to an update, and the engine reports every
        # other error on the resource that causes it.
        log.info(
            "update of stack %s was only partly checked: %s", stack["id"], type(error).__name__
        )


async def _live(
    service: Service, stack: Row, design: ResolvedTemplate, held: list[Row]
) -> dict[str, Row]:
    """What its resources are by now, by their ids; one that has gone is marked in `held` as the update will mark it. Raises Refused, Unavailable."""
    found = {}
    for row in held:
        name = row["name"]
        if row["replaced"] or name not in design.resources:
            continue
        target = design.environment.type_of(name, design.resources[name].type)
        try:
            task = ResourceContext(service, stack, row, row["properties"])
            found[row["id"]] = await drift(design, task, target)
        except NotFound:
            row |= {"action": stacks.CHECK, "status": stacks.FAILED}
        except Refused as error:
            raise Refused(error.code, f"resources.{name}: {error.message}") from None
    return found
