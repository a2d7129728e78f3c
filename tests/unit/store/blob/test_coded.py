"""End-to-end tests of erasure-coded policies: losses, short stripes, ranges, repair."""

from __future__ import annotations

import asyncio
import itertools
import random
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from core.errors import RingstackError, Unavailable
from core.limits import KIB, MIB
from objectd import wire
from ring.policy import Policy
from store.layout import FRAGMENT_BYTES_MIN, FULL_COPY, full_copy_bytes_max, layout_of
from store.record import Extent
from store.repair.agent import PassResult, run_repair_pass
from store.repair.throttle import Throttle
from tests.support.local_cluster import LocalCluster, wait_for_replies

pytestmark = pytest.mark.usefixtures("patient_reads")

CODED_POLICIES = {
    "2+1": Policy(1, "two-one", "erasure", data=2, parity=1, codec="isa_l_rs_cauchy"),
    "4+2": Policy(2, "four-two", "erasure", data=4, parity=2, codec="isa_l_rs_cauchy"),
    "8+3": Policy(3, "eight-three", "erasure", data=8, parity=3, codec="isa_l_rs_cauchy"),
    "4+2z": Policy(4, "four-two-zfec", "erasure", data=4, parity=2, codec="zfec"),
}
POLICIES = (
    Policy(0, "replicated-3", "replicated", replicas=3, is_default=True),
    *CODED_POLICIES.values(),
)
OWNER = bytes(16)


def on_cluster(root: Path, count: int, scenario: Callable[[LocalCluster], Awaitable[None]]) -> None:
    async def main() -> None:
        policies = tuple(policy for policy in POLICIES if policy.width <= count)
        async with LocalCluster(root, count, policies) as cluster:
            await scenario(cluster)

    asyncio.run(main())


def data_of(size: int) -> bytes:
    return random.Random(size).randbytes(size)


async def write(cluster: LocalCluster, policy: Policy, size: int) -> Extent:
    """Write a stripe and wait for all its pieces, not only the write quorum."""
    extent = (await cluster.store.blobs.write(policy, OWNER, data_of(size))).extent
    numbers = layout_of(policy, size).pieces
    async with asyncio.timeout(10):
        while len(holders(cluster, extent, set(numbers))) < min(len(numbers), len(cluster.servers)):
            await asyncio.sleep(0.001)
    return extent


def holders(cluster: LocalCluster, extent: Extent, numbers: set[int]) -> list[int]:
    """Return the devices that hold one of these pieces of the stripe."""
    return [
        device
        for device, server in cluster.servers.items()
        if any(server.devices[device].blob(extent.blob, number) is not None for number in numbers)
    ]


async def drop(cluster: LocalCluster, extent: Extent, devices: list[int]) -> None:
    """Delete the stripe's pieces from these devices."""
    for number in devices:
        target = cluster.cluster.targets[number]
        call = wire.encode(wire.DropBlobs([extent.blob]))
        assert (await target.bulk.request(wire.DROP_BLOBS, number, call)).status == wire.OK


def blob_read_count(cluster: LocalCluster) -> int:
    return sum(server.calls.get(wire.GET_BLOB, 0) for server in cluster.servers.values())


@pytest.mark.parametrize("shape", ["2+1", "4+2", "4+2z"])
def test_stripe_survives_the_loss_of_any_m_devices(tmp_path: Path, shape: str) -> None:
    """Every set of m primaries is tried, for coded and whole stripes. One more loss fails."""
    policy = CODED_POLICIES[shape]

    async def scenario(cluster: LocalCluster) -> None:
        cluster.cluster.background = True  # A direct read would find a dropped piece in the log.
        for size in (full_copy_bytes_max(policy), 300_000):
            first = await write(cluster, policy, size)
            pieces = len(layout_of(policy, size).pieces)
            primaries = [t.device for t in cluster.cluster.blob_targets(first.blob, policy)][
                :pieces
            ]
            for lost in itertools.combinations(range(pieces), policy.parity):
                extent = await write(cluster, policy, size)
                primaries = [t.device for t in cluster.cluster.blob_targets(extent.blob, policy)]
                await drop(cluster, extent, [primaries[position] for position in lost])
                assert bytes(await cluster.store.blobs.read(extent, 0, size)) == data_of(size)
            remaining = [
                primary
                for primary in primaries[:pieces]
                if primary not in [primaries[p] for p in lost]
            ]
            await drop(cluster, extent, remaining[:1])
            with pytest.raises(Unavailable):
                await cluster.store.blobs.read(extent, 0, size)

    on_cluster(tmp_path, policy.width + 1, scenario)


def test_8_plus_3_works_with_three_devices_stopped(tmp_path: Path) -> None:
    """Reads continue. Writes need k+1 fragments, and handoffs replace missing devices."""
    policy = CODED_POLICIES["8+3"]

    async def scenario(cluster: LocalCluster) -> None:
        sizes = (20_000, 3 * MIB)
        before = [await write(cluster, policy, size) for size in sizes]
        for number in (1, 5, 9):
            await cluster.stop(number)
        after = [await write(cluster, policy, size) for size in sizes]
        for extent, size in zip(before + after, sizes * 2, strict=True):
            assert bytes(await cluster.store.blobs.read(extent, 0, size)) == data_of(size)

    on_cluster(tmp_path, 12, scenario)


@pytest.mark.parametrize("shape", CODED_POLICIES)
def test_short_stripes_are_stored_as_whole_copies(tmp_path: Path, shape: str) -> None:
    """Up to k times 8 KiB, a stripe is stored as m+1 copies.

    It tolerates the same losses and needs one read.
    """
    policy = CODED_POLICIES[shape]

    async def scenario(cluster: LocalCluster) -> None:
        cluster.cluster.background = True  # Every read then goes through objectd, and is counted.
        limit = policy.data * FRAGMENT_BYTES_MIN
        for size in (1, 9 * KIB, limit, limit + 1):
            extent = await write(cluster, policy, size)
            is_full_copy = size <= limit
            assert len(holders(cluster, extent, {FULL_COPY})) == (
                policy.parity + 1 if is_full_copy else 0
            )
            before = blob_read_count(cluster)
            assert bytes(await cluster.store.blobs.read(extent, 0, size)) == data_of(size)
            assert blob_read_count(cluster) - before == (1 if is_full_copy else policy.data)

    on_cluster(tmp_path, policy.width, scenario)


@pytest.mark.parametrize("shape", ["4+2", "4+2z"])
def test_a_range_reads_the_fragments_that_cover_it(tmp_path: Path, shape: str) -> None:
    """No extra fragments are read while all exist. The data is the same if one is lost."""
    policy = CODED_POLICIES[shape]
    size = 4 * MIB

    async def scenario(cluster: LocalCluster) -> None:
        extent = await write(cluster, policy, size)
        expected = data_of(size)
        fragment_bytes = -(-size // policy.data)
        ranges = [
            (0, 1, 1),
            (fragment_bytes - 1, 1, 1),
            (fragment_bytes - 1, 2, 2),
            (5, fragment_bytes, 2),
        ]
        ranges += [
            (size - 1, 1, 1),
            (fragment_bytes, 2 * fragment_bytes, 2),
            (10, 3 * fragment_bytes, 4),
            (0, size, 4),
        ]
        for start, length, fragments in ranges:
            before = blob_read_count(cluster)
            data = await cluster.store.blobs.read(extent, start, length)
            assert bytes(data) == expected[start : start + length], (start, length)
            assert blob_read_count(cluster) - before in {fragments, policy.data}
        before = blob_read_count(cluster)
        await cluster.store.blobs.read(extent, 100, 1000)
        assert blob_read_count(cluster) - before == 1
        primary = cluster.cluster.blob_targets(extent.blob, policy)[0].device
        await drop(cluster, extent, [primary])
        for start, length, _ in ranges:
            data = await cluster.store.blobs.read(extent, start, length)
            assert bytes(data) == expected[start : start + length]

    on_cluster(tmp_path, policy.width, scenario)


@pytest.mark.parametrize("shape", ["2+1", "4+2"])
def test_wiped_devices_are_rebuilt(tmp_path: Path, shape: str) -> None:
    """After m disks are wiped, every fragment and whole copy is restored byte for byte."""
    policy = CODED_POLICIES[shape]

    async def scenario(cluster: LocalCluster) -> None:
        sizes = (5_000, 12_000, 100_000, 1_000_000)
        extents = [await write(cluster, policy, size) for size in sizes * 2]
        before = {n: pieces_of(cluster, n) for n in range(policy.parity)}
        for number in range(policy.parity):
            await cluster.stop(number)
            shutil.rmtree(cluster.root / f"d{number}")
            await cluster.start(number)
        await repair_until_complete(cluster)
        for number in range(policy.parity):
            assert pieces_of(cluster, number) == before[number]
        for lost in range(policy.parity, 2 * policy.parity):
            await cluster.stop(lost)
        for extent, size in zip(extents, sizes * 2, strict=True):
            assert bytes(await cluster.store.blobs.read(extent, 0, size)) == data_of(size)

    on_cluster(tmp_path, policy.width, scenario)


def pieces_of(cluster: LocalCluster, number: int) -> dict[bytes, bytes]:
    """Return the bodies of all pieces on a device, by key."""
    device = cluster.servers[number].devices[number]
    bodies = {}
    for key, _ in device.index.scan(b"B", b"C"):
        row = device.blob(key[5:21], key[21])
        assert row is not None
        record = device.log.read_record(row.position)
        bodies[key[5:]] = record[len(record) - row.body_bytes :]
    return bodies


async def repair_until_complete(cluster: LocalCluster) -> None:
    await wait_for_replies(cluster.cluster)
    for _ in range(10):
        assert await cluster.cluster.wait_up(5)
        result = await run_repair_pass(cluster.cluster, cluster.store, Throttle(1e12))
        if result == PassResult(0, 0, 0, complete=True):
            return
    raise AssertionError(f"not repaired: {result}")


def test_write_without_enough_devices_fails_and_leaves_no_pieces(tmp_path: Path) -> None:
    """With 4+2 and three of six devices down, k+1 fragments cannot be stored."""
    policy = CODED_POLICIES["4+2"]

    async def scenario(cluster: LocalCluster) -> None:
        for number in (0, 2, 4):
            await cluster.stop(number)
        with pytest.raises(RingstackError):
            await cluster.store.blobs.write(policy, OWNER, data_of(300_000))
        async with asyncio.timeout(10):
            while any(pieces_of(cluster, number) for number in (1, 3, 5)):
                await asyncio.sleep(0.001)

    on_cluster(tmp_path, 6, scenario)


def test_late_fragments_do_not_disturb_the_search_for_others(tmp_path: Path) -> None:
    """Slow primaries, lost fragments and handoffs occur together. The first k fragments suffice."""
    policy = CODED_POLICIES["4+2"]

    async def scenario(cluster: LocalCluster) -> None:
        extent = await write(cluster, policy, 400_000)
        primaries = cluster.cluster.blob_targets(extent.blob, policy)
        others = [target for target in cluster.cluster.targets if target not in primaries]
        for piece, other in zip((0, 1), others, strict=True):
            await cluster.store.blobs.copy_piece(extent, piece, [primaries[piece]], other)
        await drop(cluster, extent, [primary.device for primary in primaries[:3]])
        slow = cluster.servers[primaries[3].device]
        handle = slow.frames.handler
        loop = asyncio.get_running_loop()
        slow.frames.handler = lambda connection, call: (
            loop.call_later(0.4, handle, connection, call) and None
        )
        for _ in range(3):
            data = await cluster.store.blobs.read(extent, 0, 400_000)
            assert bytes(data) == data_of(400_000)

    on_cluster(tmp_path, 8, scenario)
