"""Tests that corrupt registers and blobs are repaired from other replicas."""

from __future__ import annotations

import asyncio
import random

import pytest

from core.errors import Refused
from objectd import wire
from objectd.index import rows
from store.layout import layout_of
from store.record import ListQuery
from store.register.register_types import NewRecord, Register, accept_head
from tests.unit.store.cloud import A, C, Cloud, on_cloud


def damaged_rows(cloud: Cloud) -> int:
    return sum(
        rows.unpack_register(value).damaged
        for node in cloud.cluster.nodes
        for _, value in node.device().index.scan(b"R", b"S")
    )


def test_a_damaged_register_is_read_listed_and_healed() -> None:
    """One replica has a corrupt log and no index.

    Clients are unaffected, and a listing heals it.
    """

    async def scenario(cloud: Cloud) -> None:
        bodies = {f"o{n}": random.Random(n).randbytes(500) for n in range(20)}
        for name, body in bodies.items():
            await cloud.put(name, body)
        node = cloud.cluster.nodes[2]
        node.device().log.roll()
        await cloud.put("last", b"x")
        for body in bodies.values():
            cloud.corrupt(2, body[100:200])
        node.kill(power_loss=True)
        node.start()
        await asyncio.sleep(3)
        assert damaged_rows(cloud) > 5
        for name, body in bodies.items():
            assert await cloud.get(name) == body
        for _ in range(2):
            page = await cloud.store.list_objects(A, C, ListQuery())
            assert [row.name for row in page.rows] == sorted([*bodies, "last"])
            sizes = {row.name: row.summary.size for row in page.rows if row.summary}
            assert all(sizes[name] == 500 for name in bodies)
            await asyncio.sleep(1)
        assert damaged_rows(cloud) == 0
        assert (await cloud.store.count_container(A, C)).object_count == 21
        for name, body in bodies.items():
            await cloud.put(name, body + b"new")
            assert await cloud.get(name) == body + b"new"

    on_cloud(scenario)


def test_damaged_record_that_only_one_replica_accepted_is_repaired() -> None:
    """Its ballot is above that of the other replicas, so it blocks a copy of their record."""

    async def scenario(cloud: Cloud) -> None:
        registers, register = cloud.store.registers, Register(b"r" * 16, b"name", 0)
        await registers.mutate(register, lambda _: NewRecord(b"\xa3old"))
        target = cloud.store._cluster.index_replicas(register.range_id).targets[0]
        ballot = await registers.new_request(register)
        body = b"an unchosen record" * 20
        head = accept_head(register, 0, ballot, new=NewRecord(body), body=body)
        assert (await target.link.request(wire.ACCEPT, target.device, head, body)).status == wire.OK
        node = cloud.cluster.nodes[target.device]
        node.device().log.roll()
        await registers.mutate(register._replace(name=b"last"), lambda _: NewRecord(b"\xa3old"))
        assert cloud.corrupt(target.device, body)
        node.kill(power_loss=True)
        node.start()
        await asyncio.sleep(10)  # The restarted device rejects ballots below its promise ceiling.
        assert damaged_rows(cloud) == 1
        await cloud.cluster.proxies[0].heal()
        await asyncio.sleep(1)
        assert damaged_rows(cloud) == 0
        assert (await registers.read(register)).record == b"\xa3old"

    on_cloud(scenario)


@pytest.mark.parametrize("container", [C, "coded"])
def test_corrupt_piece_is_replaced_by_repair(container: str) -> None:
    """A read detects the corruption, and the next repair pass restores the piece."""

    async def scenario(cloud: Cloud) -> None:
        body = b"".join(random.Random(n).randbytes(1000) for n in range(60))
        stored = await cloud.put("o", body, container)
        [extent] = stored.record.manifest
        policy = cloud.cluster.epoch.policies[extent.policy]
        layout = layout_of(policy, extent.blob_size)
        first_read = next(cloud.store.blobs._candidates(policy, extent.blob, layout)).device
        if container == "coded":
            first_read = cloud.store._cluster.blob_targets(extent.blob, policy)[0].device
        for data in cloud.cluster.nodes[first_read].disk_state.segments():
            at = data.find(extent.blob)
            data[at + 3000] ^= 0xFF
        assert await cloud.get("o", container) == body
        device = cloud.cluster.nodes[first_read].device()
        assert len(device.damage.pieces) == 1
        result = await cloud.cluster.proxies[0].repair()
        assert result.blobs == 1
        assert device.damage.pieces == {}
        assert await cloud.get("o", container) == body

    on_cloud(scenario)


def test_oversized_container_metadata_is_rejected() -> None:
    """The update fails immediately and leaves the existing metadata intact."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.store.update_container(A, C, {"meta:a": "1"})
        with pytest.raises(Refused) as caught:
            await cloud.store.update_container(A, C, {"meta:b": "x" * 13_000_000})
        assert caught.value.code == "RecordTooLarge"
        record = await cloud.store.get_container(A, C)
        assert record.attributes == {"meta:a": "1"}

    on_cloud(scenario)
