"""A process's connection to the cluster of its machine."""

from __future__ import annotations

import asyncio
from pathlib import Path

from core.installation import Installation
from core.real import RealEnv
from ring.epoch import Epoch
from ring.store import RingStore
from ringstack.machine.init_data_dir import install
from store.connect import connect
from tests.support.failing import failing


def test_client_follows_the_stored_ring_although_no_device_responds(tmp_path: Path) -> None:
    installation = Installation(tmp_path / "data")
    install(installation, devices=("1",), listen="::1", object_port=1, api_port=2, proxy_count=1)

    async def follow() -> None:
        cluster = connect(installation, RealEnv())
        old, installed = cluster.epoch, asyncio.Queue[Epoch]()
        cluster.on_epoch = installed.put_nowait
        new = Epoch(
            old.number + 1,
            old.settings,
            devices=old.devices,
            policies=old.policies,
            tables=old.tables,
        )
        RingStore(installation.ring).write(new)
        try:
            with failing(RingStore, "current", OSError("the first read fails")):
                assert (await asyncio.wait_for(installed.get(), 120)).number == new.number
        finally:
            cluster.close()

    asyncio.run(follow())
