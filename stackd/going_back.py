"""What a change has replaced is there until its stack is complete, with all that it holds: it can take its place again."""

from __future__ import annotations

from collections.abc import Callable

from core import rows
from core.database import Connection
from core.rows import Row
from stackd import stacks
from stackd.kinds.table import is_broken


async def take_back(db: Connection, stack_id: str, goes: Callable[[Row], bool]) -> bool:
    """Each new resource that `goes` gives way to the one before it, if that is well; whether any did in a stack within."""
    table, former, is_within = stacks.RESOURCES, dict[tuple[str, str], Row](), False
    every = table.select().where(table.c.stack_id.in_(stacks.tree(stack_id)))
    held = await rows.rows(db, every.order_by(table.c.created_us, table.c.id))
    for old in held:
        if old["replaced"] and old["action"] != stacks.DELETE and not is_broken(old):
            former[old["stack_id"], old["name"]] = old
    for new in held:
        before = former.get((new["stack_id"], new["name"]))
        if before and not new["replaced"] and new["action"] == stacks.CREATE and goes(new):
            await rows.update(db, table, new["id"], {"replaced": True})
            await rows.update(db, table, before["id"], {"replaced": False})
            is_within |= new["stack_id"] != stack_id
    return is_within


async def undo(db: Connection, stack: Row) -> bool:
    """The same for all that the change of a stack has made, which is about to be rolled back."""
    return await take_back(db, stack["id"], lambda new: new["created_us"] >= stack["begun_us"])
