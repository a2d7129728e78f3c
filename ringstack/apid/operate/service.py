"""State of the operator API: local files, cluster devices and the other APIs."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple, TypeVar

from core.api.context import RequestContext
from core.api.fault import Fault
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.auth.service_token import SERVICE
from core.env import Env
from core.errors import Conflict, NotFound, RingstackError, Unavailable
from core.installation import Installation
from core.sql.database import Database
from ring.goal import Goal
from ring.store import RingStore
from ringstack.apid.operate import health_checks
from ringstack.apid.operate.backup_checks import backup_findings
from ringstack.apid.operate.cluster_state import ClusterState, RebalanceProgress
from ringstack.apid.operate.nodes import all_node_statuses
from ringstack.apid.operate.processes import processes
from ringstack.apid.operate.replication import RebalanceMonitor, sample_cluster
from ringstack.apid.operate.ring_change import staged_ring
from ringstack.apid.operate.ring_facts import staged_changes
from ringstack.apid.operate.ring_report import Moving, space_of
from ringstack.apid.operate.slow_requests import slowest
from ringstack.apid.operate.space import Point, render_usage
from ringstack.apid.operate.space_log import append_sample, history
from ringstack.apid.operate.survey import survey_cloud
from ringstack.apid.operate.ttl_cache import TtlCache
from ringstack.apid.peers import Peers
from store.cluster import Cluster
from store.rebalance.measure import pending_copies

log = logging.getLogger("ringstack.operate")

RING_TTL_S = 1.5
SPACE_TTL_S = 60.0
CAPACITY_INTERVAL_S = 3600.0
POLL_INTERVAL_S = 60.0  # Interval between checks for whether a usage sample is due.
FINDINGS_TTL_S = 10.0
SETTLE_S = 0.3  # Time for in-flight writes to reach all replicas.

T = TypeVar("T")


class RingSnapshot(NamedTuple):
    """A point-in-time view of the ring.

    `goal` is the target of the ring change in progress, if any. `staged` lists the further changes
    that are not yet applied. `progress` is None if no data is moving.
    """

    live: ClusterState
    moving: Moving
    progress: RebalanceProgress | None
    goal: Goal | None
    staged: list[str]
    sampled_us: int


class Health(NamedTuple):
    """Health findings and the local processes at one point in time."""

    findings: list[health_checks.Finding]
    processes: list[dict[str, Any]]
    sampled_us: int


class Service:
    """Shared state and caches of the operator API.

    `apps` calls the other services, with the caller's or the service's permissions. `database`
    supplies the names of resources in the activity list, and `peers` the other nodes' events.
    """

    def __init__(
        self,
        env: Env,
        installation: Installation,
        cluster: Cluster,
        policy: Policy,
        apps: InProcessClient,
        database: Database | None = None,
        peers: Peers | None = None,
    ) -> None:
        self.env = env
        self.installation = installation
        self.cluster = cluster
        self.policy = policy
        self.apps = apps
        self.database = database
        self.peers = peers
        self.store = RingStore(installation.ring)
        self._monitor = RebalanceMonitor(self.store, cluster)
        self.ring = TtlCache(self._sample_ring, RING_TTL_S)
        self.health = TtlCache(self._run_health_checks, FINDINGS_TTL_S)
        self.space = TtlCache(self._read_space, SPACE_TTL_S)
        self.nodes = TtlCache(lambda: all_node_statuses(env, installation), FINDINGS_TTL_S)
        self.survey = TtlCache(lambda: survey_cloud(env, installation, cluster), FINDINGS_TTL_S)
        self.slow = TtlCache(self._read_logs, FINDINGS_TTL_S)

    async def run(self, function: Callable[[], T]) -> T:
        """Run blocking work in a thread, converting rejections to a Fault."""
        with as_faults():
            return await self.env.offload(function)

    async def change_ring(self, function: Callable[[], T]) -> T:
        """Run a blocking ring change and invalidate the cached ring snapshot."""
        try:
            return await self.run(function)
        finally:
            self.ring.invalidate()

    async def record_capacity(self) -> None:
        """Record disk usage once an hour, until cancelled.

        No sample is taken while a disk is unavailable, because it would appear empty.
        """
        points = await self.env.offload(lambda: history(self.installation))
        sampled_us = points[-1].wall_us if points else 0
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            if 0 <= self.env.wall_us() - sampled_us < CAPACITY_INTERVAL_S * 1e6:
                continue
            try:
                live = (await self.ring.get()).live
                if not live.state.silent:
                    point = Point(self.env.wall_us(), *space_of(live))
                    await self.env.offload(partial(append_sample, self.installation, point))
                    sampled_us = point.wall_us
            except (RingstackError, OSError) as error:
                log.warning("could not record disk usage: %s", error)

    async def _read_space(self) -> dict[str, Any]:
        return render_usage(await self.env.offload(lambda: history(self.installation)))

    async def _read_logs(self) -> list[dict[str, Any]]:
        return await self.env.offload(lambda: slowest(self.installation.logs))

    async def _sample_ring(self) -> RingSnapshot:
        live = await sample_cluster(self.cluster, skip_unresponsive=True)
        if live.state.lagging:
            await asyncio.sleep(SETTLE_S)
            live = with_persistent_lag(
                live, await sample_cluster(self.cluster, skip_unresponsive=True)
            )
        progress = await self._monitor.progress(live.tables)
        now = pending_copies(live.epoch, live.tables) if progress is not None else frozenset()
        goal = self.store.goal()
        staged = staged_changes(staged_ring(self.store), goal.draft if goal else live.epoch)
        moving = Moving(now, self._monitor.future_moves)
        return RingSnapshot(live, moving, progress, goal, staged, self.env.wall_us())

    async def _run_health_checks(self) -> Health:
        rows = await self.env.offload(lambda: processes(self.installation))
        # All three wait for a node that is down.
        survey, findings, ha_findings = await asyncio.gather(
            self.survey.get(),
            health_checks.check_cloud(self.env, self.installation, rows, self._agents),
            self._check_high_availability(),
        )
        outages = [finding for finding in survey.availability() if not finding.good]
        findings = [*outages, *findings, *survey.comparison(), *ha_findings]
        backups = await self.env.offload(
            partial(backup_findings, self.installation, self.env.wall_us())
        )
        findings += [finding for finding in backups if finding.note or not finding.good]
        if self.installation.shared_settings.exists():
            from ringstack.apid.operate.shared_settings_checks import check_shared_settings

            findings += await self.env.offload(
                lambda: list(check_shared_settings(self.installation))
            )
        return Health(findings, rows, self.env.wall_us())

    async def _check_high_availability(self) -> list[health_checks.Finding]:
        config = self.installation.config()
        if not config.database or config.cluster_listen is None:
            return []
        from ringstack.apid.operate.ha_checks import check_high_availability

        return await check_high_availability(self.env, self.installation)

    async def _agents(self) -> list[dict[str, Any]]:
        """Return the agents that the network service lists, or none if it is disabled."""
        if not self.apps.has("/network"):
            return []
        context = RequestContext(self.policy, SERVICE)
        status, body = await self.apps.request(context, "GET", "/network/v2.0/agents")
        if status != 200:
            raise Unavailable("Networks", f"the network service returned status {status}")
        agents: list[dict[str, Any]] = body["agents"]
        return agents


def with_persistent_lag(before: ClusterState, after: ClusterState) -> ClusterState:
    """Return `after`, with a copy listed as lagging only if it also lagged in `before`.

    A copy that lags in only one of the two samples may just have a write in flight. Pure.
    """
    earlier = {(lag.policy, lag.partition, lag.device) for lag in before.state.lagging}
    persistent = tuple(
        lag for lag in after.state.lagging if (lag.policy, lag.partition, lag.device) in earlier
    )
    return after._replace(state=after.state._replace(lagging=persistent))


@contextlib.contextmanager
def as_faults() -> Iterator[None]:
    """Convert NotFound to a 404 Fault and Conflict to a 409 Fault."""
    try:
        yield
    except NotFound as error:
        raise Fault(404, error.message) from None
    except Conflict as error:
        raise Fault(409, error.message) from None
