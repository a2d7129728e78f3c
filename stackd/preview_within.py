"""What an update would do in the stacks within, too."""

from __future__ import annotations

import msgspec

from core.errors import NotFound, Refused
from core.rows import Row
from stackd import preview, stacks
from stackd.expressions import Expressions
from stackd.functions import Evaluate, has_unknown
from stackd.kinds.amazon_stack import AmazonStack
from stackd.kinds.kind import Task
from stackd.outline import Room
from stackd.round import drift
from stackd.service import Service
from stackd.wanted import Design, secrets_of

Level = tuple[Row, preview.Changes]  # a stack, and what becomes of its resources


async def levels(service: Service, stack: Row, room: Room) -> list[Level]:
    """Of a stack that is to be what its row says, and of all within it that are changed in place. Raises Refused, Unavailable.

    One whose properties are known later, or whose template is still to be fetched, is not looked into.
    """
    found: list[Level] = []
    await _look_into(service, stack, room, Expressions(), found)
    return found


async def _look_into(
    service: Service, stack: Row, room: Room, evaluate: Evaluate, found: list[Level]
) -> Design:
    """Its design, which knows what will be there. Expressions of all levels share their time."""
    async with service.database.read() as db:
        held = await stacks.resources_of(db, stack["id"])
    asked = await service.offload(stacks.wanted_of, stack["wanted"])
    design = await service.offload(lambda: Design(asked, stacks.facts_of(stack), evaluate=evaluate))
    await service.offload(room.take, design)
    secrets = await service.offload(secrets_of, asked)
    changes: preview.Changes = {}
    found.append(({**stack, "wanted": {"secrets": secrets}}, changes))
    live = await _live(service, stack, design, held) if design.converges else {}
    steps = preview.steps(design, held, changes, live)
    while step := await service.offload(next, steps, None):
        row, kind, properties = step
        if isinstance(kind, AmazonStack) or has_unknown(properties):
            continue
        task = Task(service, stack, row, properties)
        await kind.plan(task)
        wanted = msgspec.to_builtins(await service.offload(kind.wanted, task))
        inner = {**await kind.inner(task), "wanted": wanted, "parent_resource": row["name"]}
        inner |= {name: stack[name] for name in ("user_id", "action")}  # whose rights it has
        inner = stacks.with_files(inner, stack["wanted"]["files"])
        within = await _look_into(service, inner, room, evaluate, found)
        preview.foresee(design, row, await service.offload(kind.foreseen, task, within))
    return design


async def _live(service: Service, stack: Row, design: Design, held: list[Row]) -> dict[str, Row]:
    """What its resources are by now, by their ids; one that has gone is marked in `held` as the update will mark it. Raises Refused, Unavailable."""
    found = {}
    for row in held:
        name = row["name"]
        if row["replaced"] or name not in design.resources:
            continue
        target = design.environment.type_of(name, design.resources[name].type)
        try:
            task = Task(service, stack, row, row["properties"])
            found[row["id"]] = await drift(design, task, target)
        except NotFound:
            row |= {"action": stacks.CHECK, "status": stacks.FAILED}
        except Refused as error:
            raise Refused(error.code, f"resources.{name}: {error.message}") from None
    return found
