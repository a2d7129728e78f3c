"""Renaming a host preserves its identity."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import sqlalchemy as sa

from computed.db import hosts
from core.errors import Conflict
from core.sql import rows
from ringstack.apid import rename_host
from tests.support.services.block_harness import BlockStorageHarness
from tests.support.services.compute_harness import ComputeHarness

# Historical records, which keep the old name.
HISTORY_TABLES = {"compute_console", "compute_scheduling_result"}
# Rows in these tables block a rename.
BLOCKING_TABLES = {rename_host.SERVERS.name, rename_host.ATTACHMENTS.name}


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[ComputeHarness]:
    harness = ComputeHarness(tmp_path)
    yield harness
    harness.close()


def test_rename_accounts_for_every_host_column(harness: ComputeHarness) -> None:
    def with_hosts(connection: sa.Connection) -> set[str]:
        table_columns = sa.inspect(connection).get_multi_columns().items()
        return {
            table
            for (_, table), columns in table_columns
            for column in columns
            if column["name"] == "host"
        }

    async def tables_with_host_column() -> set[str]:
        async with harness.database.read() as db:
            return await db.run_sync(with_hosts)

    assert (
        BLOCKING_TABLES
        <= harness.run(tables_with_host_column())
        <= {*rename_host.HOST_COLUMNS, *HISTORY_TABLES, *BLOCKING_TABLES}
    )


def test_host_without_servers_can_be_renamed(harness: ComputeHarness) -> None:
    """It keeps its ID and aggregates, and cannot take another host's name."""
    busy = harness.show(harness.boot()["id"])["OS-EXT-SRV-ATTR:host"]
    free = next(name for name in harness.agents if name != busy)
    created = harness.call("POST", "/os-aggregates", {"aggregate": {"name": "fast"}}, who="admin")
    aggregate_path = f"/os-aggregates/{created.body['aggregate']['id']}"
    harness.call("POST", f"{aggregate_path}/action", {"add_host": {"host": free}}, who="admin")

    async def rename(old: str, new: str) -> dict[str, str]:
        async with harness.database.write() as db:
            await rename_host.check_rename(db, old, new)
            await rename_host.rename(db, old, new)
            return {
                row["name"]: row["id"] for row in await rows.fetch_all(db, hosts.TABLE.select())
            }

    with pytest.raises(Conflict, match="shelve"):
        harness.run(rename(busy, "alpha"))
    with pytest.raises(Conflict, match="another host"):
        harness.run(rename(free, busy))
    before, after = harness.run(rename(free, "alpha")), harness.run(rename("alpha", "beta"))
    assert (after["beta"], free in before, "alpha" in after) == (before["alpha"], False, False)
    assert harness.call("GET", aggregate_path, who="admin").body["aggregate"]["hosts"] == ["beta"]


@pytest.fixture
def blocks(tmp_path: Path) -> Iterator[BlockStorageHarness]:
    harness = BlockStorageHarness(tmp_path)
    yield harness
    harness.close()


async def check_and_rename(harness: BlockStorageHarness, old: str, new: str) -> None:
    async with harness.database.write() as db:
        await rename_host.check_rename(db, old, new)
        await rename_host.rename(db, old, new)


def test_rename_updates_the_node_in_attachment_connections(
    blocks: BlockStorageHarness,
) -> None:
    """Flushes, snapshots and detaches go to the node named there, also for shelved servers."""
    fields = {"volume_uuid": blocks.create("volume", size=1)["id"], "connector": {"host": "laptop"}}
    created = blocks.call("POST", "/attachments", {"attachment": fields}).body["attachment"]
    blocks.run(check_and_rename(blocks, "node1", "alpha"))
    attachment = blocks.call("GET", f"/attachments/{created['id']}").body["attachment"]
    assert attachment["connection_info"] == {**created["connection_info"], "node": "alpha"}


def test_frozen_backend_stays_frozen_after_a_rename(blocks: BlockStorageHarness) -> None:
    async def frozen() -> list[str]:
        async with blocks.database.read() as db:
            return (
                await db.execute(sa.text("SELECT host FROM block_service WHERE frozen"))
            ).scalars()

    assert blocks.admin("PUT", "/os-services/freeze", {"host": "node1@ringstack"}).status == 200
    blocks.run(check_and_rename(blocks, "node1", "alpha"))
    assert blocks.run(frozen()) == ["alpha@ringstack"]
