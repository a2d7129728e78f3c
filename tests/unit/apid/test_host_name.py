"""A host under another name is the same host."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import sqlalchemy as sa

from apid import rename_host
from computed.db import hosts
from core.errors import Conflict
from core.sql import rows
from tests.support.block_harness import BlockStorageHarness
from tests.support.compute_harness import ComputeHarness

PAST = {"compute_console", "compute_verdict"}  # tell where something was
HELD = {rename_host.SERVERS.name, rename_host.ATTACHMENTS.name}  # forbid another name


@pytest.fixture
def site(tmp_path: Path) -> Iterator[ComputeHarness]:
    made = ComputeHarness(tmp_path)
    yield made
    made.close()


def test_every_column_of_hosts_is_thought_of(site: ComputeHarness) -> None:
    def with_hosts(connection: sa.Connection) -> set[str]:
        found = sa.inspect(connection).get_multi_columns().items()
        return {table for (_, table), columns in found for one in columns if one["name"] == "host"}

    async def look() -> set[str]:
        async with site.database.read() as db:
            return await db.run_sync(with_hosts)

    assert HELD <= site.run(look()) <= {*rename_host.NAMED, *PAST, *HELD}


def test_a_host_without_servers_takes_another_name(site: ComputeHarness) -> None:
    """With its id and its aggregates; not one that another has."""
    busy = site.show(site.boot()["id"])["OS-EXT-SRV-ATTR:host"]
    free = next(name for name in site.agents if name != busy)
    made = site.call("POST", "/os-aggregates", {"aggregate": {"name": "fast"}}, who="admin")
    place = f"/os-aggregates/{made.body['aggregate']['id']}"
    site.call("POST", f"{place}/action", {"add_host": {"host": free}}, who="admin")

    async def rename(old: str, new: str) -> dict[str, str]:
        async with site.database.write() as db:
            await rename_host.check_rename(db, old, new)
            await rename_host.rename(db, old, new)
            return {
                row["name"]: row["id"] for row in await rows.fetch_all(db, hosts.TABLE.select())
            }

    with pytest.raises(Conflict, match="shelve"):
        site.run(rename(busy, "alpha"))
    with pytest.raises(Conflict, match="another host"):
        site.run(rename(free, busy))
    before, after = site.run(rename(free, "alpha")), site.run(rename("alpha", "beta"))
    assert (after["beta"], free in before, "alpha" in after) == (before["alpha"], False, False)
    assert site.call("GET", place, who="admin").body["aggregate"]["hosts"] == ["beta"]


@pytest.fixture
def blocks(tmp_path: Path) -> Iterator[BlockStorageHarness]:
    made = BlockStorageHarness(tmp_path)
    yield made
    made.close()


async def renamed(site: BlockStorageHarness, old: str, new: str) -> None:
    async with site.database.write() as db:
        await rename_host.check_rename(db, old, new)
        await rename_host.rename(db, old, new)


def test_what_a_node_serves_to_others_is_asked_of_it_by_its_new_name(
    blocks: BlockStorageHarness,
) -> None:
    """Flushes, snapshots and the end of an attachment go to the node that its connection names. Shelved servers have such."""
    given = {"volume_uuid": blocks.make("volume", size=1)["id"], "connector": {"host": "laptop"}}
    made = blocks.call("POST", "/attachments", {"attachment": given}).body["attachment"]
    blocks.run(renamed(blocks, "node1", "alpha"))
    shown = blocks.call("GET", f"/attachments/{made['id']}").body["attachment"]
    assert shown["connection_info"] == {**made["connection_info"], "node": "alpha"}


def test_a_frozen_backend_stays_so(blocks: BlockStorageHarness) -> None:
    async def frozen() -> list[str]:
        async with blocks.database.read() as db:
            return list(await db.scalars(sa.text("SELECT host FROM block_service WHERE frozen")))

    assert blocks.admin("PUT", "/os-services/freeze", {"host": "node1@ringstack"}).status == 200
    blocks.run(renamed(blocks, "node1", "alpha"))
    assert blocks.run(frozen()) == ["alpha@ringstack"]
