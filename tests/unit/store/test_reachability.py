"""Tests of whether a proxy can reach enough devices to serve clients."""

from __future__ import annotations

import asyncio

from ring.build import build
from store.availability import available_fraction
from tests.model import rings
from tests.unit.store.cloud import Cloud, on_cloud


def test_availability_requires_a_majority_of_replicas() -> None:
    """One unreachable device changes nothing, but a single reachable one serves nothing."""
    epoch = build(rings.draft(rings.devices(1, 3, 1), part_power=9), None).epoch
    assert [available_fraction(epoch, range(count)) for count in range(4)] == [0.0, 0.0, 1.0, 1.0]


def test_isolated_proxy_reports_cluster_unreachable_until_nodes_return() -> None:
    """The proxy detects this from its connections, without a client request."""

    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        assert links.is_mostly_reachable()
        cloud.kill(0)
        await asyncio.sleep(1)
        assert links.is_mostly_reachable()
        for number in (1, 2):
            cloud.kill(number)
        await asyncio.sleep(1)
        assert not links.is_mostly_reachable()
        for number in range(3):
            cloud.cluster.nodes[number].start()
        await asyncio.sleep(2)
        assert links.is_mostly_reachable()

    on_cloud(scenario)
