"""A write does not wait indefinitely behind the other writes of a slow PostgreSQL server."""

from __future__ import annotations

import asyncio

import pytest

from core.errors import Unavailable
from core.sql import database


def test_queued_write_fails_and_leaves_the_lock_usable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database, "WRITE_QUEUE_S", 0.01)

    async def run() -> None:
        handle = database.Database("postgresql+asyncpg://unused@/unused")
        async with handle._turn_to_write():
            with pytest.raises(Unavailable):
                async with handle.write():
                    pytest.fail("two writes ran at once")
        async with handle._turn_to_write():
            await handle.close()

    asyncio.run(run())
