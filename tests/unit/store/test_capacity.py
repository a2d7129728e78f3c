"""Tests for the announcement of low space in a large cluster."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec
import pytest

from objectd import wire
from store import capacity
from store.capacity import Capacity, announce_low_space
from tests.support.local_cluster import LocalCluster


def test_process_learns_of_low_space_from_a_few_devices(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(capacity, "POLLED_PROCESSES_MAX", 3)
    monkeypatch.setattr(capacity, "SAMPLED_PROCESSES", 2)

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as cluster:
            links, servers = cluster.cluster, cluster.servers.values()
            assert await Capacity(links).low_duration_s() is None
            assert [server.calls for server in servers if server.calls] == [{wire.LOW_SPACE: 1}] * 2
            await announce_low_space(links)
            assert await Capacity(links).low_duration_s() is None
            low = msgspec.structs.replace(cluster.servers[2].devices[2].status(), low=True)
            monkeypatch.setattr(cluster.servers[2], "_status_of", lambda _: low)
            await announce_low_space(links)
            await cluster.stop(2)
            assert await Capacity(links).low_duration_s() is not None

    asyncio.run(scenario())
