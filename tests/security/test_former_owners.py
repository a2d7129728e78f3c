"""A former owner keeps no access to a transferred volume through earlier actions."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from blockd.contract import ExportInfo
from core.timestamps import format_naive
from tests.support.services.block_harness import BlockStorageHarness, MemoryExports

TRANSFERS = "/volume-transfers"


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[BlockStorageHarness]:
    harness = BlockStorageHarness(tmp_path)
    yield harness
    harness.close()


def create_group_snapshot(harness: BlockStorageHarness) -> tuple[str, str]:
    """Return a volume that has left its group, and a group snapshot that includes it."""
    volume = harness.create("volume", size=1)
    volume_types = [harness.call("GET", "/types").body["volume_types"][0]["id"]]
    group = {"group_type": "default_cgsnapshot_type", "volume_types": volume_types}
    group_id = harness.call("POST", "/groups", {"group": group}).body["group"]["id"]
    path, name = f"/groups/{group_id}", volume["id"]
    assert harness.call("PUT", path, {"group": {"add_volumes": name}}).status == 202
    response = harness.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group_id}})
    assert harness.call("PUT", path, {"group": {"remove_volumes": name}}).status == 202
    return name, response.body["group_snapshot"]["id"]


def test_volume_in_group_snapshot_cannot_be_transferred(
    harness: BlockStorageHarness,
) -> None:
    """The old owner could delete the snapshot, while the new owner could not."""
    volume, snapshot = create_group_snapshot(harness)
    transfer = {"transfer": {"volume_id": volume}}
    rejected = harness.call("POST", TRANSFERS, transfer)
    assert rejected.status == 400
    assert snapshot in rejected.body["badRequest"]["message"]
    assert harness.status("volume", volume) == "available"
    assert harness.call("DELETE", f"/group_snapshots/{snapshot}").status == 202
    assert harness.call("POST", TRANSFERS, transfer).status == 202


def test_volume_cannot_be_transferred_while_export_opens(
    harness: BlockStorageHarness,
) -> None:
    """Otherwise the former owner could keep reading and writing the volume."""
    volume = harness.create("volume", size=1)["id"]
    offered: list[int] = []

    class Slow(MemoryExports):
        async def open(self, *arguments: Any, **more: Any) -> ExportInfo:
            reply = await harness.acall("POST", TRANSFERS, {"transfer": {"volume_id": volume}})
            offered.append(reply.status)
            return await super().open(*arguments, **more)

    harness.nodes.all["node1"] = Slow(harness.volumes)
    harness.settles = False
    path, host = f"/volumes/{volume}/action", {"connector": {"host": "node1"}}
    assert harness.call("POST", path, {"os-initialize_connection": host}).status == 200
    assert offered == [400]


def test_volume_history_is_not_transferred(harness: BlockStorageHarness) -> None:
    """The new owner cannot use time travel to read data erased before the transfer."""
    type_body = {"name": "looked back", "extra_specs": {"ringstack:retention_s": "3600"}}
    harness.call("POST", "/types", {"volume_type": type_body}, who="admin")
    volume = harness.create("volume", size=1, volume_type="looked back")["id"]
    harness.write(volume, 0, b"secret" * 1000)
    then = format_naive(harness.env.wall_us())
    harness.env.advance(60)
    harness.write(volume, 0, b"\0" * 6000)
    transfer = harness.call("POST", TRANSFERS, {"transfer": {"volume_id": volume}}).body["transfer"]
    accept = {"accept": {"auth_key": transfer["auth_key"]}}
    assert (
        harness.call("POST", f"{TRANSFERS}/{transfer['id']}/accept", accept, who="other").status
        == 202
    )

    def look_back(at: str) -> int:
        body = {"source_volid": volume, "metadata": {"ringstack:at": at}}
        return harness.call("POST", "/volumes", {"volume": body}, who="other").status

    assert look_back(then) == 400
    harness.env.advance(60)
    now = format_naive(harness.env.wall_us())
    harness.env.advance(1)
    assert look_back(now) == 202
