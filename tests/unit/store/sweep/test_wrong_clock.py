"""Tests that sweeps work after a wrong clock has left timestamps in the future."""

from __future__ import annotations

import asyncio

from core.ballot import clock_of
from store.repair.throttle import Throttle
from store.sweep.orphans import OrphanSweep
from tests.unit.store.cloud import Cloud, object_name, on_cloud

TEN_YEARS_US = 10 * 365 * 86_400 * 1_000_000
MIN_AGE_US = 600_000_000


def test_tombstones_are_reclaimed_after_a_clock_was_years_ahead() -> None:
    """One write with a wrong clock pushes all later ballots ahead.

    Tombstones must still be reclaimed when old, and not before.
    """

    async def delete(cloud: Cloud, *names: str) -> None:
        for name in names:
            await cloud.put(name, b"x")
            await cloud.store.delete_object(object_name(name))

    async def scenario(cloud: Cloud) -> None:
        skewed_proxy = cloud.cluster.proxies[1]
        skewed_proxy.kill()
        skewed_proxy._skew_us = TEN_YEARS_US
        skewed_proxy.start()
        assert skewed_proxy._links is not None
        assert await skewed_proxy._links.wait_up(5)
        await cloud.put("o", b"with a wrong clock", store=skewed_proxy.store)
        skewed_proxy.kill()
        proxy = cloud.cluster.proxies[0]
        ahead = await cloud.put("o", b"after it")
        assert clock_of(ahead.version) > proxy.env.wall_us() + TEN_YEARS_US // 2
        await delete(cloud, "a", "b", "c")
        await asyncio.sleep(60)
        assert not (await proxy.reclaim(MIN_AGE_US)).names
        await asyncio.sleep(600)
        await delete(cloud, "young")
        assert (await proxy.reclaim(MIN_AGE_US)).names == 3

    on_cloud(scenario)


def test_clock_that_is_ahead_does_not_trigger_back_to_back_sweeps() -> None:
    """An upload fails if it lasts longer than two sweep passes."""
    day_us = 86_400 * 1_000_000

    async def scenario(cloud: Cloud) -> None:
        cloud.cluster.nodes[1].process.env.skew_us = day_us // 12
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        sweep = OrphanSweep(links, Throttle(1e12))
        assert await sweep.is_due(day_us)
        assert not (await sweep.run_pass()).problem
        assert not await sweep.is_due(day_us)

    on_cloud(scenario)
