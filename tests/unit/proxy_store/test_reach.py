"""Whether a proxy is of use to clients."""

from __future__ import annotations

import asyncio

from ring.build import build
from store.availability import reach
from tests.model import rings
from tests.unit.proxy_store.cloud import Cloud, on_cloud


def test_what_counts_is_a_majority_of_replicas() -> None:
    """One device away changes nothing; with one device alone nothing can be answered."""
    epoch = build(rings.draft(rings.devices(1, 3, 1), part_power=9), None).epoch
    assert [reach(epoch, range(count)) for count in range(4)] == [0.0, 0.0, 1.0, 1.0]


def test_a_proxy_that_was_cut_off_is_useless_until_it_is_back() -> None:
    """It notices by its connections, without a request."""

    async def work(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        assert links.reaches_most()
        cloud.kill(0)
        await asyncio.sleep(1)
        assert links.reaches_most()
        for number in (1, 2):
            cloud.kill(number)
        await asyncio.sleep(1)
        assert not links.reaches_most()
        for number in range(3):
            cloud.cluster.nodes[number].start()
        await asyncio.sleep(2)
        assert links.reaches_most()

    on_cloud(work)
