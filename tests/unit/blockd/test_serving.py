"""Tests of which node serves a volume, and of failover from dead nodes."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

import pytest

from blockd.agent import rpc
from blockd.contract import Limits
from blockd.operations.stale_exports import close_stale
from blockd.volume_api import VolumeAPI
from core.errors import NotFound, Unavailable
from core.real import RealEnv
from core.rpc.frame import Frame
from core.rpc.link import FrameServer
from tests.support.services.block_harness import BlockStorageHarness
from tests.unit.blockd.volume_requests import attach, create_group, status
from volume.contract import Fenced, VolumeInfo


def attach_to_host(harness: BlockStorageHarness, volume: str, host: str) -> dict:
    """Create and complete an attachment of a volume to a host."""
    attachment = attach(harness, volume, connector={"host": host})
    assert (
        harness.call(
            "POST", f"/attachments/{attachment['id']}/action", {"os-complete": None}
        ).status
        == 204
    )
    return attachment


def test_volume_is_served_by_the_attaching_node(harness: BlockStorageHarness) -> None:
    """For a host outside the cluster, the API's node serves it. Flushes go to the serving node."""
    beta = harness.nodes.add("beta")
    local_volume, remote_volume = (harness.create("volume", size=1)["id"] for _ in range(2))
    attachment = attach_to_host(harness, remote_volume, "beta")
    assert attachment["connection_info"]["node"] == "beta"
    assert set(beta.open_exports) == {attachment["id"]}
    assert attach_to_host(harness, local_volume, "a laptop")["connection_info"]["node"] == "node1"
    harness.call("POST", "/snapshots", {"snapshot": {"volume_id": remote_volume, "force": True}})
    assert (beta.flushed, harness.exports.flushed) == ([remote_volume], [])
    harness.admin("DELETE", f"/attachments/{attachment['id']}")
    assert (beta.open_exports, status(harness, remote_volume)) == ({}, "available")


def test_all_attachments_of_a_volume_share_a_node(harness: BlockStorageHarness) -> None:
    """A volume has one writer.

    External hosts connect over the network, and guests on another node use that node's relay
    socket.
    """
    beta = harness.nodes.add("beta")
    volume_type = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    harness.admin("POST", "/types", {"volume_type": volume_type})
    volume = harness.create("volume", size=1, volume_type="shared")["id"]
    for host in ("beta", "a laptop"):
        assert attach_to_host(harness, volume, host)["connection_info"]["node"] == "beta"
    assert len(beta.open_exports) == 2
    attachment = attach_to_host(harness, volume, "node1")
    connection_info = attachment["connection_info"]
    assert (connection_info["node"], connection_info["via"], connection_info["unix_socket"]) == (
        "beta",
        "node1",
        "/run/relay.sock",
    )
    assert harness.exports.relays == {attachment["id"]}
    harness.admin("DELETE", f"/attachments/{attachment['id']}")
    assert (harness.exports.relays, len(beta.open_exports)) == (set(), 2)


@pytest.mark.parametrize("gone", ["dead", "removed"])
def test_detach_fences_a_dead_node(harness: BlockStorageHarness, gone: str) -> None:
    """Detaching does not wait for the node, and its open disk can no longer write."""
    beta = harness.nodes.add("beta")
    volume = harness.create("volume", size=1)["id"]
    attachment = attach_to_host(harness, volume, "beta")
    stale_disk = asyncio.run(harness.volumes.attach(volume, "node beta"))
    if gone == "dead":
        beta.down = True
    else:
        del harness.nodes.all["beta"]
    assert harness.admin("DELETE", f"/attachments/{attachment['id']}").status == 200
    assert status(harness, volume) == "available"
    with pytest.raises(Fenced):
        asyncio.run(stale_disk.write(0, bytes(4096), durable=True))


def test_multiattach_volume_fails_over_when_its_node_dies(
    harness: BlockStorageHarness,
) -> None:
    """Closing one export marks both as lost, and reopening uses a live node."""
    beta = harness.nodes.add("beta")
    volume_type = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    harness.admin("POST", "/types", {"volume_type": volume_type})
    volume = harness.create("volume", size=1, volume_type="shared")["id"]
    first, second = (attach_to_host(harness, volume, host) for host in ("beta", "node1"))
    assert second["connection_info"]["via"] == "node1"
    beta.down = True
    api = VolumeAPI(harness.service)

    async def lost() -> set[str]:
        async with harness.database.read() as db:
            return await api.attachments_without_export(db, [first["id"], second["id"]])

    assert harness.run(lost()) == set()
    harness.run(api.close_export(first["id"]))
    assert harness.run(lost()) == {first["id"], second["id"]}
    for attachment in (first, second):
        opened = harness.run(api.open_export(attachment["id"], "node1", "vdb"))
        assert opened["connection"]["data"]["node"] == "node1"


@pytest.mark.parametrize("operation", ["open", "close"])
@pytest.mark.parametrize("pause", ["before", "after"])
def test_paused_api_process_does_not_fence_the_new_writer(
    harness: BlockStorageHarness, monkeypatch: pytest.MonkeyPatch, operation: str, pause: str
) -> None:
    """Another process moves the volume while this one is paused around its read of the writer."""
    beta = harness.nodes.add("beta")
    volume = harness.create("volume", size=1)["id"]
    old_id, api = attach_to_host(harness, volume, "beta")["id"], VolumeAPI(harness.service)
    describe = harness.service.volumes.describe

    async def describe_and_move(volume_id: str) -> VolumeInfo:
        monkeypatch.undo()
        earlier, beta.down = await describe(volume_id), True
        await api.close_export(old_id)
        async with harness.database.write() as db:
            new_id = await api.attachment_replace(db, old_id)
        await api.open_export(new_id, "node1", "vda")
        beta.down = False
        return earlier if pause == "after" else await describe(volume_id)

    monkeypatch.setattr(harness.service.volumes, "describe", describe_and_move)
    beta.down = operation == "close"
    with contextlib.suppress(NotFound):
        harness.run(
            api.close_export(old_id) if beta.down else api.open_export(old_id, "beta", "vda")
        )
    assert harness.run(describe(volume)).owner == "node node1"


def test_call_to_a_hung_node_fails_although_its_connection_stays_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def call() -> None:
        env, address = RealEnv(), f"unix:{tmp_path}/node.sock"
        calls: list[Frame] = []

        def hang(_: object, frame: Frame) -> None:
            calls.append(frame)
            (tmp_path / "node.sock").unlink()

        server = FrameServer(env, b"k" * 32, hang)
        await server.listen(address)
        exports = rpc.DaemonExports(env, address, b"k" * 32, node="beta")
        assert await exports._link.wait_up(5)
        monkeypatch.setattr(rpc, "CONNECT_TIMEOUT_S", 0.05)
        with pytest.raises(Unavailable) as caught:
            await exports.close("a")
        assert (caught.value.code, len(calls)) == ("NoNode", 1)
        exports.stop()
        server.close()

    asyncio.run(call())


def test_group_snapshot_across_nodes_is_consistent(harness: BlockStorageHarness) -> None:
    """All nodes hold their writes. If a hold expires early, the snapshot is retaken."""
    beta = harness.nodes.add("beta")
    group, (first, second) = create_group(harness, 2)
    attach_to_host(harness, first, "node1")
    attach_to_host(harness, second, "beta")
    beta.hold_expired = True
    reply = harness.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    harness.env.advance(5)
    harness.run_until_idle()
    assert harness.status("group_snapshot", reply.body["group_snapshot"]["id"]) == "available"
    assert (harness.exports.cuts, beta.cuts) == ([(first,)] * 2, [(second,)] * 2)
    assert harness.exports.held == beta.held == []


def test_leftover_export_without_attachment_is_closed(harness: BlockStorageHarness) -> None:
    """A delayed open request left the export behind.

    Exports with an attachment or a client stay open.
    """
    beta = harness.nodes.add("beta")
    volumes = [harness.create("volume", size=1)["id"] for _ in range(3)]
    attachment_id = attach_to_host(harness, volumes[0], "beta")["id"]
    for name, volume in (("late", volumes[1]), ("of a guest", volumes[2])):
        harness.run(beta.open(volume, name, read_only=False, limits=Limits(), after=""))
    beta.clients["of a guest"] = 1
    leftovers = harness.run(close_stale(harness.service, {}))
    assert leftovers == {"node1": set(), "beta": {"late"}}
    assert len(beta.open_exports) == 3
    harness.run(close_stale(harness.service, leftovers))
    assert set(beta.open_exports) == {attachment_id, "of a guest"}
