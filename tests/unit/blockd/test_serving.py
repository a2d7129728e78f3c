"""Volumes served by the node that uses them, and taken from nodes that have died."""

from __future__ import annotations

import asyncio

import pytest

from blockd.contract import Limits
from blockd.operations.stale_exports import end_leftovers
from blockd.volume_api import VolumeAPI
from tests.support.block_harness import BlockStorageHarness
from tests.unit.blockd.test_attachments import attach, status
from tests.unit.blockd.test_snapshots import group_of
from volume.contract import Fenced


def used_on(site: BlockStorageHarness, volume: str, host: str) -> dict:
    """A complete attachment of a volume to a host."""
    one = attach(site, volume, connector={"host": host})
    assert (
        site.call("POST", f"/attachments/{one['id']}/action", {"os-complete": None}).status == 204
    )
    return one


def test_a_volume_is_served_where_it_is_used(site: BlockStorageHarness) -> None:
    """By the host when it is a node, otherwise by the API's own; growing and flushing go there too."""
    beta = site.nodes.add("beta")
    here, there = (site.make("volume", size=1)["id"] for _ in range(2))
    one = used_on(site, there, "beta")
    assert one["connection_info"]["node"] == "beta"
    assert set(beta.open_ones) == {one["id"]}
    assert used_on(site, here, "a laptop")["connection_info"]["node"] == "node1"
    site.call("POST", "/snapshots", {"snapshot": {"volume_id": there, "force": True}})
    assert (beta.flushed, site.exports.flushed) == ([there], [])
    site.admin("DELETE", f"/attachments/{one['id']}")
    assert (beta.open_ones, status(site, there)) == ({}, "available")


def test_all_attachments_of_a_volume_share_a_node(site: BlockStorageHarness) -> None:
    """There is one writer: who is no node reaches it over the network, guests of another node through that one's socket."""
    beta = site.nodes.add("beta")
    kind = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    site.admin("POST", "/types", {"volume_type": kind})
    volume = site.make("volume", size=1, volume_type="shared")["id"]
    for host in ("beta", "a laptop"):
        assert used_on(site, volume, host)["connection_info"]["node"] == "beta"
    assert len(beta.open_ones) == 2
    one = used_on(site, volume, "node1")
    told = one["connection_info"]
    assert (told["node"], told["via"], told["unix_socket"]) == ("beta", "node1", "/run/relay.sock")
    assert site.exports.relays == {one["id"]}
    site.admin("DELETE", f"/attachments/{one['id']}")
    assert (site.exports.relays, len(beta.open_ones)) == (set(), 2)


@pytest.mark.parametrize("gone", ["dead", "removed"])
def test_a_volume_is_taken_from_a_dead_node(site: BlockStorageHarness, gone: str) -> None:
    """Nobody waits for a node that is no more; what it still holds open can write nothing."""
    beta = site.nodes.add("beta")
    volume = site.make("volume", size=1)["id"]
    one = used_on(site, volume, "beta")
    left = asyncio.run(site.volumes.attach(volume, "node beta"))
    if gone == "dead":
        beta.down = True
    else:
        del site.nodes.all["beta"]
    assert site.admin("DELETE", f"/attachments/{one['id']}").status == 200
    assert status(site, volume) == "available"
    with pytest.raises(Fenced):
        asyncio.run(left.write(0, bytes(4096), durable=True))


def test_a_shared_volume_is_served_elsewhere_when_its_node_has_died(
    site: BlockStorageHarness,
) -> None:
    """To the server that was on it as soon as that is elsewhere, and to others when they ask again."""
    beta = site.nodes.add("beta")
    kind = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    site.admin("POST", "/types", {"volume_type": kind})
    volume = site.make("volume", size=1, volume_type="shared")["id"]
    first, second = (used_on(site, volume, host) for host in ("beta", "node1"))
    assert second["connection_info"]["via"] == "node1"
    beta.down = True
    api = VolumeAPI(site.service)

    async def lost() -> set[str]:
        async with site.database.read() as db:
            return await api.without_way(db, [first["id"], second["id"]])

    assert site.run(lost()) == set()
    site.run(api.close_export(first["id"]))
    assert site.run(lost()) == {first["id"], second["id"]}
    for one in (first, second):
        opened = site.run(api.open_export(one["id"], "node1", "vdb"))
        assert opened["connection"]["data"]["node"] == "node1"


def test_one_cut_through_volumes_of_several_nodes(site: BlockStorageHarness) -> None:
    """All hold their writes; a hold that ended too early makes the cut anew."""
    beta = site.nodes.add("beta")
    group, (first, second) = group_of(site, 2)
    used_on(site, first, "node1")
    used_on(site, second, "beta")
    beta.hold_over = True
    made = site.call("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    site.env.advance(5)
    site.settle()
    assert site.status("group_snapshot", made.body["group_snapshot"]["id"]) == "available"
    assert (site.exports.cuts, beta.cuts) == ([(first,)] * 2, [(second,)] * 2)
    assert site.exports.held == beta.held == []


def test_what_is_served_for_an_attachment_that_is_over_ends(site: BlockStorageHarness) -> None:
    """A node heard late that it should serve a volume. What is wanted stays, and what a client uses."""
    beta = site.nodes.add("beta")
    volumes = [site.make("volume", size=1)["id"] for _ in range(3)]
    wanted = used_on(site, volumes[0], "beta")["id"]
    for name, volume in (("late", volumes[1]), ("of a guest", volumes[2])):
        site.run(beta.open(volume, name, read_only=False, limits=Limits(), after=""))
    beta.clients["of a guest"] = 1
    left = site.run(end_leftovers(site.service, {}))
    assert left == {"node1": set(), "beta": {"late"}}
    assert len(beta.open_ones) == 3
    site.run(end_leftovers(site.service, left))
    assert set(beta.open_ones) == {wanted, "of a guest"}
