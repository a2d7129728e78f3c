"""Tests of a write that one replica accepted before versioning was enabled."""

from __future__ import annotations

import asyncio

import pytest

from store.history.versions import ATTRIBUTE, ENABLED
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud


@pytest.mark.parametrize("version_id", [None, b""])
def test_failed_write_cannot_replace_an_object_that_was_read_with_versioning(version_id) -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", b"old")
        writer = cloud.store_of(1)
        (range_id,) = (await writer._containers.read(A, C)).object_ranges
        holder, *others = [t.device for t in writer._cluster.index_replicas(range_id).targets]
        begin_accept = writer.registers._begin_accept

        def reach_one_replica(*arguments, **keywords):
            for device in others:
                cloud.cluster.net.block("p1", f"o{device}")
            return begin_accept(*arguments, **keywords)

        writer.registers._begin_accept = reach_one_replica
        cloud.as_proxy(1, lambda: cloud.put("o", b"new", store=writer))
        await asyncio.sleep(0.5)
        cloud.cluster.proxies[1].kill()
        cloud.kill(holder)
        await cloud.store.update_container(A, C, {ATTRIBUTE: ENABLED})
        first = await cloud.store.get_object(object_name("o"), version_id=version_id)
        assert first.inline == b"old"
        cloud.cluster.nodes[holder].start()
        cloud.kill(others[0])
        await asyncio.sleep(5)
        assert await cloud.get("o") == b"old"
        later = await cloud.store.get_object(object_name("o"))
        assert later.version == (await cloud.store.get_object(object_name("o"))).version

    on_cloud(scenario)
