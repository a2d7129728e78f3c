"""A server's actions and migrations are bounded, and end with the server."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from computed import purge
from computed.db import migration_records, servers
from core.sql import rows
from tests.support.services.compute_harness import ComputeHarness


def test_history_is_bounded(harness: ComputeHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(purge, "HISTORY_MAX", 2)
    busy, gone, quiet = (harness.boot(name=name)["id"] for name in ("busy", "gone", "quiet"))
    service = harness.service

    async def record(server_id: str, name: str) -> None:
        harness.env.advance(1)
        async with harness.database.write() as db:
            server = await rows.by_id(db, servers.TABLE, server_id)
            assert server is not None
            await migration_records.add(
                db, service, service.context(), server, name, {"status": "completed"}
            )
            await servers.record_action_start(db, service, service.context(), server_id, name)

    async def purged_history() -> tuple[set[str], set[str]]:
        async with harness.database.write() as db:
            await rows.update(db, servers.TABLE, gone, {"deleted_us": 1})
            await purge.purge_expired(db, service.now_us())
            actions = await rows.fetch_values(db, sa.select(servers.ACTIONS.c.action))
            migrations = await rows.fetch_values(db, sa.select(migration_records.TABLE.c.id))
        return set(actions), set(migrations)

    for server_id, name in ((gone, "g"), (quiet, "q"), (busy, "b1"), (busy, "b2"), (busy, "b3")):
        harness.run(record(server_id, name))
    assert harness.run(purged_history()) == ({"create", "q", "b2", "b3"}, {"q", "b2", "b3"})
