"""Messages of reads from a node that holds one of three replicas, with real devices."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from core.rpc.link import Link
from objectd import read_wire, wire
from objectd.log.writer import Log
from objectd.rpc import register_replies
from store.cluster_store import ClusterStore
from store.envelope import EMPTY
from store.record import Draft, ObjectName
from store.register import register_read
from store.register.record_cache import RecordCache
from store.register.register_types import accept_head, body_of
from store.register.registers import Registers
from tests.support.local_cluster import LocalCluster
from tests.unit.store.register.cached_client import RECORD, REGISTER, attached, calls

pytestmark = pytest.mark.usefixtures("patient_reads")

Scenario = Callable[[LocalCluster, Registers], Awaitable[None]]


async def settle(local: LocalCluster) -> None:
    """Wait until all replicas have finished their pending writes, and reset their call counts."""
    for target in local.cluster.targets:
        for link in (target.link, target.bulk):
            await link.request(wire.STATUS, 0, b"")
        await local.servers[target.device].devices[target.device].log.wait_idle()
        local.servers[target.device].calls.clear()


@pytest.fixture
def on_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[Scenario], None]:
    """Run a scenario for which only device 0 is local, and REGISTER is stored but not cached."""

    async def run(scenario: Scenario) -> None:
        async with LocalCluster(tmp_path, count=3) as local:
            address = local.cluster.placement.targets[0].link.address
            monkeypatch.setattr(Link, "is_local", property(lambda link: link.address == address))
            registers = await attached(local)
            await local.store.registers.mutate(REGISTER, lambda _: RECORD)
            await settle(local)
            for target in local.cluster.targets:  # A busy machine may have delayed the write.
                target.link.slow_until_s.clear()
            await scenario(local, registers)

    return lambda scenario: asyncio.run(run(scenario))


@pytest.mark.parametrize("is_on_disk", [False, True])
def test_record_is_fetched_locally_once_and_concurrent_reads_share_a_confirmation(
    on_node, monkeypatch: pytest.MonkeyPatch, is_on_disk: bool
) -> None:
    async def scenario(local: LocalCluster, registers: Registers) -> None:
        monkeypatch.setattr(register_replies, "LOAD_TIMEOUT_S", 10.0)
        if is_on_disk:
            monkeypatch.setattr(Log, "read_cached", lambda *_: None)
        stored = await registers.read(REGISTER)
        assert stored.inline == RECORD.inline
        assert calls(local, wire.READ_BATCH) in ([1, 1, 0], [1, 0, 1])
        count = read_wire.READS_MAX + 1
        reads = [registers.read(REGISTER) for _ in range(count)]
        assert await asyncio.gather(*reads) == [stored] * count
        assert calls(local, wire.READ_BATCH) in ([1, 3, 0], [1, 0, 3])
        assert not any(calls(local, wire.READ))

    on_node(scenario)


@pytest.mark.parametrize("obstacle", ["corrupt", "large", "slow disk", "older release"])
def test_failed_batch_falls_back_to_a_full_round(
    on_node, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    async def scenario(local: LocalCluster, registers: Registers) -> None:
        device, record = local.servers[0].devices[0], RECORD
        if obstacle == "corrupt":
            row = device.register(*REGISTER[:2])
            with Path(device.log.shared_path(row.position.segment)).open("r+b") as file:
                file.seek(row.body_offset + row.total_body_bytes - 1)
                file.write(b"x")
        elif obstacle == "large":
            record = RECORD._replace(inline=bytes(read_wire.RECORD_BYTES_MAX))
            await local.store.registers.mutate(REGISTER, lambda _: record)
        elif obstacle == "slow disk":
            monkeypatch.setattr(Log, "read_cached", lambda *_: None)
            monkeypatch.setattr(register_replies, "read_body", lambda *_: asyncio.Future())
            assert await registers.batches.read(REGISTER) is None
            assert not local.cluster.placement.targets[0].link.slow_until_s
        else:
            for number in (1, 2):
                del local.servers[number]._operations[wire.READ_BATCH]
        assert (await registers.read(REGISTER)).inline == record.inline
        assert any(calls(local, wire.READ))
        assert device.damage.detected_count == (obstacle == "corrupt")

    on_node(scenario)


def test_handed_over_result_serves_one_read_of_its_own_task(on_node) -> None:
    async def scenario(_: LocalCluster, registers: Registers) -> None:
        current = await registers.read(REGISTER)
        earlier = current._replace(inline=b"earlier")
        registers.hand_over(REGISTER, earlier)
        assert await asyncio.create_task(registers.read(REGISTER)) == current
        assert not (await registers.read(REGISTER._replace(name=b"other"))).exists
        assert [await registers.read(REGISTER) for _ in range(2)] == [earlier, current]

    on_node(scenario)


def test_bodies_come_from_the_local_replica(on_node) -> None:
    async def scenario(local: LocalCluster, _: Registers) -> None:
        writer = ClusterStore(local.cluster, cache=RecordCache(local.cluster))
        await writer.create_container("A", "c", policy=None, change={})
        for number in range(12):
            body = bytes([number]) * 20_000
            stored = await writer.put_bytes(
                ObjectName("A", "c", "o"), body, Draft("", {}, etag="e")
            )
            await settle(local)
            for start in (19_000, 0):
                pieces = [bytes(piece) async for piece in local.store.read(stored, start)]
                assert b"".join(pieces) == body[start:]
            assert calls(local, wire.GET_BLOB)[1:] == [0, 0]

    on_node(scenario)


def test_concurrent_readers_share_a_write_back(on_node, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(local: LocalCluster, registers: Registers) -> None:
        monkeypatch.setattr(register_read, "ROUND_TIMEOUT_S", 60.0)
        config = local.cluster.index_replicas(REGISTER.range_id).config
        ballot, new = local.cluster.clock.ballot(0, config), RECORD._replace(inline=b"minority")
        body = body_of(EMPTY, ballot, new)
        head = accept_head(REGISTER, 0, ballot, new=new, body=body)
        await local.cluster.placement.targets[0].link.request(wire.ACCEPT, 0, head, body)
        results = await asyncio.gather(*(registers.read(REGISTER) for _ in range(50)))
        assert len({stored.inline for stored in results}) == 1
        assert 0 < max(calls(local, wire.PREPARE)) < 10

    on_node(scenario)
