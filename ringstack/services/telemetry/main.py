"""Meter daemon, which stores all metric points on the ring and runs calculations.

Run it with `python -m ringstack.services.telemetry.main --data DIR`. It may crash at any time,
because acknowledged points are already on the ring. Each node may run one; they all share the same
points.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING

from core.errors import Unavailable
from core.installation import Installation
from core.observability.damage import DAMAGE
from core.observability.metric_catalog import METER_RECENT_POINTS, Sample
from core.observability.metrics import Metrics
from core.real import RealEnv
from core.runtime import daemon
from ringstack.services.telemetry.contract import Measures
from ringstack.services.telemetry.rpc import RpcServer
from ringstack.services.telemetry.store import ACCOUNT
from store.cluster import Cluster
from store.cluster_store import ClusterStore
from store.connect import connect
from store.record import ListQuery

if TYPE_CHECKING:
    from ringstack.services.telemetry.store.batches import RingBatches
    from ringstack.services.telemetry.store.points import RingPoints

CONNECT_S = 5.0


class LazyPointStore:
    """Point store that is opened on first use, to save memory while it is unused."""

    def __init__(self, env: RealEnv, cluster: Cluster) -> None:
        self._env = env
        self._store = ClusterStore(cluster)
        self._points: RingPoints | None = None
        self._signed: RingBatches | None = None
        self._opened = asyncio.Event()

    def open(self) -> Measures:
        """Open the store if necessary, and return the Measures that serves calls."""
        from ringstack.services.telemetry.local_measures import InProcessMeasures
        from ringstack.services.telemetry.store.batches import RingBatches
        from ringstack.services.telemetry.store.points import RingPoints

        if self._points is None or self._signed is None:
            self._points = RingPoints(self._env, self._store)
            self._signed = RingBatches(self._env, self._store)
            self._opened.set()
        return InProcessMeasures(self._points, self._signed)

    async def run_maintenance(self) -> None:
        """Run the store's background maintenance forever, once the store is in use."""
        if not await self._has_points():
            await self._opened.wait()
        self.open()
        assert self._points is not None
        assert self._signed is not None
        await asyncio.gather(self._points.compactor.run(), self._signed.run())

    async def _has_points(self) -> bool:
        """Return True if points already exist.

        The store is then opened early, so that the first caller does not wait for its log to be
        read.
        """
        try:
            return bool((await self._store.list_containers(ACCOUNT, ListQuery(limit=1))).rows)
        except Unavailable:
            return False

    def samples(self) -> list[Sample]:
        """Return the daemon's samples for the metrics endpoint."""
        recent_points = self._points.recent_points if self._points else 0
        return [METER_RECENT_POINTS.sample(recent_points), *DAMAGE.samples()]


async def serve(data: Path) -> None:
    """Run the daemon until it receives a stop signal."""
    installation = Installation(data)
    env = RealEnv()
    cluster = connect(installation, env)
    point_store = LazyPointStore(env, cluster)
    calls = RpcServer(env, installation.secrets().cluster_key, point_store.open)
    await calls.frames.listen(installation.meter_socket)
    await cluster.wait_up(CONNECT_S)
    metrics_port = await daemon.serve_metrics(Metrics(point_store.samples))
    daemon.report_ready({"metrics": metrics_port})
    maintenance = asyncio.create_task(point_store.run_maintenance())
    stop_task = asyncio.create_task(daemon.wait_for_signal(asyncio.Event()))
    await daemon.wait_for_stop_or_failure(stop_task, [maintenance])
    maintenance.cancel()
    calls.frames.close()
    cluster.close()


def main() -> None:
    """Parse arguments and serve."""
    data = daemon.parse_data_directory("meterd")
    daemon.run(lambda: serve(data))


if __name__ == "__main__":
    main()
