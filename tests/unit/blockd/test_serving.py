"""Tests of which node serves a volume, and of failover from dead nodes."""

from __future__ import annotations

import asyncio

import pytest

from blockd.contract import Limits
from blockd.operations.stale_exports import close_stale
from blockd.volume_api import VolumeAPI
from tests.support.block_harness import BlockStorageHarness
from tests.unit.blockd.test_attachments import attach, status
from tests.unit.blockd.test_snapshots import create_group
from volume.contract import Fenced


def attach_to_host(site: BlockStorageHarness, volume: str, host: str) -> dict:
    """Create and complete an attachment of a volume to a host."""
    attachment = attach(site, volume, connector={"host": host})
    assert (
        site.call("POST", f"/attachments/{attachment['id']}/action", {"os-complete": None}).status
        == 204
    )
    return attachment


def test_volume_is_served_by_the_attaching_node(site: BlockStorageHarness) -> None:
    """For a host outside the cluster, the API's node serves it. Flushes go to the serving node."""
    beta = site.nodes.add("beta")
    local_volume, remote_volume = (site.make("volume", size=1)["id"] for _ in range(2))
    attachment = attach_to_host(site, remote_volume, "beta")
    assert attachment["connection_info"]["node"] == "beta"
    assert set(beta.open_exports) == {attachment["id"]}
    assert attach_to_host(site, local_volume, "a laptop")["connection_info"]["node"] == "node1"
    site.call("POST", "/snapshots", {"snapshot": {"volume_id": remote_volume, "force": True}})
    assert (beta.flushed, site.exports.flushed) == ([remote_volume], [])
    site.admin("DELETE", f"/attachments/{attachment['id']}")
    assert (beta.open_exports, status(site, remote_volume)) == ({}, "available")


def test_all_attachments_of_a_volume_share_a_node(site: BlockStorageHarness) -> None:
    """A volume has one writer.

    External hosts connect over the network, and guests on another node use that node's relay
    socket.
    """
    beta = site.nodes.add("beta")
    volume_type = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    site.admin("POST", "/types", {"volume_type": volume_type})
    volume = site.make("volume", size=1, volume_type="shared")["id"]
    for host in ("beta", "a laptop"):
        assert attach_to_host(site, volume, host)["connection_info"]["node"] == "beta"
    assert len(beta.open_exports) == 2
    attachment = attach_to_host(site, volume, "node1")
    connection_info = attachment["connection_info"]
    assert (connection_info["node"], connection_info["via"], connection_info["unix_socket"]) == (
        "beta",
        "node1",
        "/run/relay.sock",
    )
    assert site.exports.relays == {attachment["id"]}
    site.admin("DELETE", f"/attachments/{attachment['id']}")
    assert (site.exports.relays, len(beta.open_exports)) == (set(), 2)


@pytest.mark.parametrize("gone", ["dead", "removed"])
def test_detach_fences_a_dead_node(site: BlockStorageHarness, gone: str) -> None:
    """Detaching does not wait for the node, and its open disk can no longer write."""
    beta = site.nodes.add("beta")
    volume = site.make("volume", size=1)["id"]
    attachment = attach_to_host(site, volume, "beta")
    stale_disk = asyncio.run(site.volumes.attach(volume, "node beta"))
    if gone == "dead":
        beta.down = True
    else:
        del site.nodes.all["beta"]
    assert site.admin("DELETE", f"/attachments/{attachment['id']}").status == 200
    assert status(site, volume) == "available"
    with pytest.raises(Fenced):
        asyncio.run(stale_disk.write(0, bytes(4096), durable=True))


def test_multiattach_volume_fails_over_when_its_node_dies(
    site: BlockStorageHarness,
) -> None:
    """Closing one export marks both as lost, and reopening uses a live node."""
    beta = site.nodes.add("beta")
    volume_type = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    site.admin("POST", "/types", {"volume_type": volume_type})
    volume = site.make("volume", size=1, volume_type="shared")["id"]
    first, second = (attach_to_host(site, volume, host) for host in ("beta", "node1"))
    assert second["connection_info"]["via"] == "node1"
    beta.down = True
    api = VolumeAPI(site.service)

    async def lost() -> set[str]:
        async with site.database.read() as db:
            return await api.attachments_without_export(db, [first["id"], second["id"]])

    assert site.run(lost()) == set()
    site.run(api.close_export(first["id"]))
    assert site.run(lost()) == {first["id"], second["id"]}
    for attachment in (first, second):
        opened = site.run(api.open_export(attachment["id"], "node1", "vdb"))
        assert opened["connection"]["data"]["node"] == "node1"


def test_group_snapshot_across_nodes_is_consistent(site: BlockStorageHarness) -> None:
    """All nodes hold their writes. If a hold expires early, the snapshot is retaken."""
    beta = site.nodes.add("beta")
    group, (first, second) = create_group(site, 2)
    attach_to_host(site, first, "node1")
    attach_to_host(site, second, "beta")
    beta.hold_expired = True
    reply = site.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    site.env.advance(5)
    site.run_until_idle()
    assert site.status("group_snapshot", reply.body["group_snapshot"]["id"]) == "available"
    assert (site.exports.cuts, beta.cuts) == ([(first,)] * 2, [(second,)] * 2)
    assert site.exports.held == beta.held == []


def test_leftover_export_without_attachment_is_closed(site: BlockStorageHarness) -> None:
    """A delayed open request left the export behind.

    Exports with an attachment or a client stay open.
    """
    beta = site.nodes.add("beta")
    volumes = [site.make("volume", size=1)["id"] for _ in range(3)]
    attachment_id = attach_to_host(site, volumes[0], "beta")["id"]
    for name, volume in (("late", volumes[1]), ("of a guest", volumes[2])):
        site.run(beta.open(volume, name, read_only=False, limits=Limits(), after=""))
    beta.clients["of a guest"] = 1
    leftovers = site.run(close_stale(site.service, {}))
    assert leftovers == {"node1": set(), "beta": {"late"}}
    assert len(beta.open_exports) == 3
    site.run(close_stale(site.service, leftovers))
    assert set(beta.open_exports) == {attachment_id, "of a guest"}
