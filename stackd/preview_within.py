"""What an update would do in the stacks within, too."""

from __future__ import annotations

import msgspec

from core.rows import Row
from stackd import preview, stacks
from stackd.functions import has_unknown
from stackd.kinds.amazon_stack import AmazonStack
from stackd.kinds.kind import Task
from stackd.kinds.nested import Nested
from stackd.kinds.table import properties_of
from stackd.outline import Room
from stackd.service import Service
from stackd.wanted import secrets_of

Level = tuple[Row, dict[str, list[Row]]]  # a stack, and what becomes of its resources


async def levels(service: Service, stack: Row, room: Room) -> list[Level]:
    """Of a stack that is to be what its row says, and of all within it that are changed in place. Raises Refused.

    One whose properties are known later, or whose template is still to be fetched, is not looked into.
    """
    async with service.database.read() as db:
        held = await stacks.resources_of(db, stack["id"])
    design = await service.offload(stacks.design_of, stack)
    room.take(design)
    changes = await service.offload(preview.changes, design, held)
    secrets = await service.offload(lambda: secrets_of(stacks.wanted_of(stack["wanted"])))
    found = [({**stack, "wanted": {"secrets": secrets}}, changes)]
    current = {row["id"]: row for row in held}
    for one in (*changes[preview.UPDATED], *changes[preview.UNCHANGED]):
        row = current[one["resource_id"]]
        if not row["physical_id"] or not (one["because"] or row["status"] == stacks.FAILED):
            continue
        _, kind, properties = await service.offload(properties_of, design, row["name"])
        if not isinstance(kind, Nested) or isinstance(kind, AmazonStack) or has_unknown(properties):
            continue
        task = Task(service, stack, row, properties)
        await kind.plan(task)
        wanted = msgspec.to_builtins(await service.offload(kind.wanted, task))
        inner = {**await kind.inner(task), "wanted": wanted, "parent_resource": row["name"]}
        found += await levels(service, stacks.with_files(inner, stack["wanted"]["files"]), room)
    return found
