"""Killing the meter daemon under writes: each acknowledged point is stored once."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from core.errors import Unavailable
from core.installation import Installation
from core.real import RealEnv
from ringstack.cli.api_client import OpenStack
from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.daemon_measures import DaemonMeasures
from ringstack.services.telemetry.store.points import RingPoints
from store.cluster_store import ClusterStore
from store.connect import connect
from tests.support.running_cloud import RunningCloud, kill

pytestmark = pytest.mark.slow

KILLS = 2
WRITES = 40  # Writes before each kill.


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("meters") / "data")
    running.up("--devices", "1")
    yield running
    running.end()


async def write(measures: DaemonMeasures, metric: str, number: int) -> None:
    """Write one point, retrying until it is acknowledged."""
    while True:
        try:
            await measures.write({metric: Incoming([number], [float(number)], 10**6)})
            return
        except Unavailable:
            await asyncio.sleep(0.1)


def test_a_killed_daemon_loses_no_point(cloud: RunningCloud) -> None:
    async def work() -> None:
        installation, env = Installation(cloud.data), RealEnv()
        key = installation.secrets().cluster_key
        measures = DaemonMeasures(env, installation.meter_socket, key)
        api = OpenStack(installation)
        await api.log_in()
        created = await api.call("POST", "/metric/v1/metric", {"archive_policy_name": "low"})
        # Create a real metric, because points without one are deleted.
        metric = str(created["id"])
        for number in range((KILLS + 1) * WRITES):
            writing = asyncio.create_task(write(measures, metric, number))
            if number and number % WRITES == 0:
                kill(await asyncio.to_thread(cloud.pid, "meterd"))
            await writing
        measures.close()
        ring = connect(installation, env)
        assert await ring.wait_up(5)
        series = (await RingPoints(env, ClusterStore(ring)).read([metric]))[metric]
        assert series.timestamps.tolist() == list(range((KILLS + 1) * WRITES))
        ring.close()

    asyncio.run(work())
