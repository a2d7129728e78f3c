"""Tests of the API process's cleanup of the queues of deleted projects."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from core.http.client import Reply
from core.rpc.queue_client import NotSent
from ringstack.services.queues.control_plane.migrations import SCHEMA
from ringstack.services.queues.control_plane.service import Messaging
from tests.support.databases import open_database


def test_cleanup_resumes_after_a_restart_and_a_failure(tmp_path: Path) -> None:
    database, deleted, failing = open_database(tmp_path, "", schemas=(SCHEMA,)), [], {"/usage/a"}

    async def call(path: str, _: object, method: str) -> Reply:
        if path in failing:
            raise NotSent
        deleted.append((method, path))
        return Reply(200, {}, b'{"quotas": {}}')

    def start() -> Messaging:
        daemon: Any = SimpleNamespace(call=call, get_container=lambda *_: asyncio.sleep(0))
        return Messaging(None, database, None, None, daemon, daemon)

    async def scenario() -> None:
        async with database.write() as db:
            for project_id in "aab":
                await start().on_project_deleted(db, project_id)
        assert not await start().clean_up()
        failing.clear()
        assert await start().clean_up()
        assert await start().clean_up()
        await database.close()

    asyncio.run(scenario())
    assert deleted == [("DELETE", "/usage/b"), ("DELETE", "/usage/a")]
