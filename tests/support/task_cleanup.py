"""Cleanup of the tasks that a test left running, so that its loop can be closed."""

from __future__ import annotations

import asyncio

from core.sql.database import Database

ROUNDS = 40
ROUND_S = 0.25


async def cancel_tasks_and_close(database: Database) -> None:
    """Cancel all other tasks and close the database.

    Cancellation is repeated, because `wait_for` can lose it in Python 3.11.
    """
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for _ in range(ROUNDS):
        if not tasks:
            break
        for task in tasks:
            task.cancel()
        _, tasks = await asyncio.wait(tasks, timeout=ROUND_S)
    assert not tasks, tasks
    await database.close()
