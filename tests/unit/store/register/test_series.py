"""Tests that sequential names need one round each and stay safe under contention."""

from __future__ import annotations

import asyncio

import pytest

from core.errors import PreconditionFailed
from objectd import wire
from sim.workload import require_absent
from store.record import Draft
from store.register.propose import QuorumValue
from store.register.range_prepare import NAMES_MAX, SERIES_RETRY_S, SERIES_S, Series, prefix_end
from tests.unit.store.cloud import Cloud, object_name, on_cloud

GRANT = QuorumValue(wire.ReplicaState(), b"", confirmed=True, complete=True)


async def add(cloud: Cloud, number: int, body: bytes = b"x", store: int = 0) -> None:
    draft = Draft("a/b", {}, etag=body.hex())
    name = object_name(f"log/{number:04d}")
    await cloud.store_of(store).put_bytes(name, body, draft, check=require_absent, series="log/")


def prepare_counts(cloud: Cloud) -> tuple[int, int]:
    """Return the numbers of PREPARE and PREPARE_SERIES calls so far."""
    calls = [node.server.calls for node in cloud.cluster.nodes if node.server is not None]
    return sum(counts.get(wire.PREPARE, 0) for counts in calls), sum(
        counts.get(wire.PREPARE_SERIES, 0) for counts in calls
    )


def test_a_series_is_prepared_once_for_many_names() -> None:
    """Three replicas get a series prepare and no single prepares. It is renewed when it expires."""

    async def scenario(cloud: Cloud) -> None:
        await add(cloud, 0)
        before = prepare_counts(cloud)
        for number in range(1, 20):
            await add(cloud, number)
        assert prepare_counts(cloud) == before
        await asyncio.sleep(SERIES_S)
        await add(cloud, 20)
        assert prepare_counts(cloud) == (before[0], before[1] + 3)
        assert (await cloud.get("log/0007")) == b"x"

    on_cloud(scenario)


def test_timed_out_series_prepare_is_retried_soon() -> None:
    """Briefly slow replicas cost an extra round only briefly, not for seconds."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("warm", b"x")
        for number in range(3):
            cloud.pause(number)
        late = asyncio.create_task(add(cloud, 0))
        await asyncio.sleep(0.1)
        cloud.resume()
        await late
        await asyncio.sleep(SERIES_RETRY_S)
        await add(cloud, 1)
        singles, _ = prepare_counts(cloud)
        for number in range(2, 20):
            await add(cloud, number)
        assert prepare_counts(cloud)[0] == singles

    on_cloud(scenario)


def test_name_added_by_another_writer_fails_but_the_next_works() -> None:
    """A later attachment ends a log this way.

    Its higher prepare makes the old writer's accept fail.
    """

    async def scenario(cloud: Cloud) -> None:
        await add(cloud, 0)
        await add(cloud, 1, b"theirs", store=1)
        with pytest.raises(PreconditionFailed):
            await add(cloud, 1, b"ours")
        assert (await cloud.get("log/0001")) == b"theirs"
        await add(cloud, 2, b"ours")
        assert (await cloud.get("log/0002")) == b"ours"

    on_cloud(scenario)


def test_series_ballot_is_used_at_most_once_per_name() -> None:
    """Earlier names and retried names need their own ballot.

    All names do once the series expires.
    """
    series = Series(b"log/", b"log/3", until_s=10.0)
    assert series.is_valid(b"log/", stage=0, config=1, now_s=5.0), "somebody is asking for it"
    assert not series.claim(b"log/3"), "nobody has promised yet"
    series.on_granted(b"b" * 16, GRANT, stage=0, config=1)
    assert [series.claim(name) for name in (b"log/3", b"log/3", b"log/2", b"log/4")] == [
        True, False, False, True,
    ]  # fmt: skip
    assert series.is_valid(b"log/", stage=0, config=1, now_s=9.9)
    assert not series.is_valid(b"log/", stage=0, config=1, now_s=10.0)
    assert not series.is_valid(b"log/", stage=1, config=1, now_s=5.0)
    assert not series.is_valid(b"log/", stage=0, config=2, now_s=5.0)
    assert not series.is_valid(b"map/", stage=0, config=1, now_s=5.0)
    for number in range(NAMES_MAX):
        series.claim(b"log/5/%d" % number)
    assert not series.is_valid(b"log/", stage=0, config=1, now_s=5.0)
    assert b"log/\xf4\x8f" < prefix_end(b"log/") == b"log0"
