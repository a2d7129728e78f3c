"""The loop that evacuates opted-in servers from dead hosts.

Every API process of a cluster runs the loop, and none is elected. Each server's evacuation starts
in one write transaction that repeats the checks, so only the first process acts. The evacuation is
then an ordinary job. The loop stores nothing, and continues with the remaining servers after a
crash.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

import sqlalchemy as sa

from computed.db import hosts, live_migrations, migration_records, servers
from computed.evacuation import decision
from computed.evacuation.decision import Host, Obstacle, Silence
from computed.evacuation.start import JOB_KIND, start_evacuation
from computed.jobs.live_migration_steps import interrupt_for_evacuation
from computed.jobs.registry import HANDLERS
from computed.migration_protocol import may_run_on
from computed.remote import ClusterNodes
from computed.scheduler import select_host
from computed.scheduler.filters import RequestSpec
from computed.service import DOWN_AFTER_US, Service
from computed.tables.host import HostHealth
from computed.tables.server import ServerRow
from core.api.context import RequestContext
from core.auth.service_token import SERVICE
from core.errors import Refused, RingstackError, Unavailable
from core.observability import metric_catalog as catalog
from core.observability.audit import AUDIT, SUCCESS, Operation
from core.observability.metric_catalog import Sample
from core.observability.request_scope import INTERNAL, Actor
from core.settings.compute import ComputeSettings
from core.sql import rows
from core.sql.database import Connection

log = logging.getLogger("ringstack.compute")

INTERVAL_S = 3.0
RETRY_S = 9.0  # Between attempts on one host, each of which sends a probe to every node.
PROBE_VALID_S = 30.0
JOBS = servers.JOBS.table
# Jobs that fail cleanly at their deadline. A deletion finishes without the host.
EXPIRING_KINDS = sorted(
    kind for kind, handler in HANDLERS.items() if handler.on_failure and kind != "server.delete"
)


class _Attempt(NamedTuple):
    """The servers that stayed on a host, by reason, and the host's silence at that time."""

    silent_s: float
    obstacles: Counter[Obstacle]


class EvacuationMonitor:
    """Detector of dead hosts in one API process, which starts the evacuation of their servers."""

    def __init__(self, service: Service, nodes: ClusterNodes, settings: ComputeSettings) -> None:
        self._service = service
        self._nodes = nodes
        self._settings = settings
        self._silences: dict[str, Silence] = {}
        self._attempts: dict[str, _Attempt] = {}
        self._started_count = 0

    def collect(self) -> Iterator[Sample]:
        """Yield the metrics of automatic evacuation."""
        yield catalog.EVACUATIONS.sample(self._started_count)
        for obstacle in Obstacle:
            count = sum(attempt.obstacles[obstacle] for attempt in self._attempts.values())
            yield catalog.EVACUATION_BLOCKED.sample(count, obstacle.value)

    async def run_forever(self) -> None:
        """Call `run_once` every `INTERVAL_S` seconds, until cancelled."""
        loop = asyncio.get_running_loop()
        previous_s = loop.time()
        while True:
            await asyncio.sleep(INTERVAL_S)
            elapsed_s, previous_s = loop.time() - previous_s, loop.time()
            try:
                await self.run_once(elapsed_s)
            except (RingstackError, OSError, sa.exc.SQLAlchemyError) as error:
                log.info("could not check for dead hosts, will retry: %s", error)

    async def run_once(self, elapsed_s: float) -> None:
        """Observe the heartbeats, `elapsed_s` seconds after the previous call, and evacuate.

        Raises:
            Unavailable: The database does not respond, or a probe became outdated.
        """
        async with self._service.database.read() as db:
            health_rows = await hosts.list_health(db)
        self._silences = {
            row["name"]: decision.observe(
                self._silences.get(row["name"]), row["heartbeat_us"], elapsed_s
            )
            for row in health_rows
        }
        overdue = {
            host.name: host
            for host in self._member_hosts(health_rows)
            if decision.is_overdue(host, self._settings)
        }
        self._attempts = {name: self._attempts[name] for name in self._attempts.keys() & overdue}
        for name, host in overdue.items():
            previous = self._attempts.get(name)
            if previous is not None and 0 <= host.silent_s - previous.silent_s < RETRY_S:
                continue
            obstacles = await self._evacuate_host(name)
            self._attempts[name] = _Attempt(host.silent_s, obstacles)
            if obstacles and (previous is None or previous.obstacles != obstacles):
                counts = ", ".join(f"{count} {reason}" for reason, count in obstacles.items())
                log.warning("host %s is down, and servers await evacuation: %s", name, counts)

    def _member_hosts(self, health_rows: list[HostHealth]) -> list[Host]:
        """Return the hosts that are cluster nodes. No probe can confirm the death of others."""
        members, member_hosts = set(self._nodes.names()), []
        for row in health_rows:
            if row["name"] not in members:
                continue
            age_us = hosts.heartbeat_age_us(self._service, row["heartbeat_us"])
            silence = decision.observe(self._silences.get(row["name"]), row["heartbeat_us"], 0.0)
            member_hosts.append(
                Host(
                    row["name"],
                    min(silence.observed_s, age_us / 1e6),
                    is_down=age_us >= DOWN_AFTER_US,
                    is_disabled=row["disabled"],
                    is_shut_down=row["shutdown_us"] >= row["heartbeat_us"],
                )
            )
        return member_hosts

    async def _host_obstacle(self, db: Connection, name: str) -> Obstacle | None:
        """Return the reason in the database not to evacuate a host, or None."""
        member_hosts = self._member_hosts(await hosts.list_health(db))
        host = next((host for host in member_hosts if host.name == name), None)
        if host is None or not decision.is_overdue(host, self._settings):
            return Obstacle.NODE_REACHABLE
        migrations = migration_records.TABLE.c
        running = sa.select(migrations.source, migrations.target).where(
            JOBS.c.kind == JOB_KIND,
            JOBS.c.subject_id == migrations.server_id,
            migrations.kind == "evacuation",
            migrations.status == "accepted",
        )
        moves = await rows.fetch_tuples(db, running)
        evacuations = [(source or "", target or "") for source, target in moves]
        return decision.host_obstacle(host, member_hosts, evacuations)

    async def _evacuate_host(self, name: str) -> Counter[Obstacle]:
        """Evacuate a host's opted-in servers if it is dead, and count those that stay."""
        async with self._service.database.read() as db:
            server_ids = [
                row["id"] for row in await servers.list_on_host(db, name) if _is_protected(row)
            ]
            if not server_ids:
                return Counter()
            obstacle = await self._host_obstacle(db, name)
        valid_until_s = asyncio.get_running_loop().time() + PROBE_VALID_S
        if obstacle is None and name == self._service.node:
            obstacle = Obstacle.NODE_REACHABLE
        if obstacle is None:
            reaches = await self._nodes.probe(name)
            obstacle = decision.probe_obstacle(len(self._nodes.names()), reaches)
        if obstacle is not None:
            return Counter({obstacle: len(server_ids)})
        obstacles = Counter[Obstacle]()
        for server_id in server_ids:
            try:
                obstacle = await self._evacuate_server(name, server_id, valid_until_s)
            except Refused as error:
                if name not in self._attempts:
                    log.warning("cannot evacuate server %s yet: %s", server_id, error.message)
                obstacle = Obstacle.NO_VALID_HOST
            if obstacle is not None:
                obstacles[obstacle] += 1
        return obstacles

    async def _evacuate_server(
        self, source: str, server_id: str, valid_until_s: float
    ) -> Obstacle | None:
        """Start a server's evacuation if it still needs one, or return the obstacle.

        Raises:
            Refused: No host is suitable.
            Unavailable: The event loop's time has passed `valid_until_s`.
        """
        service = self._service
        context = RequestContext(service.policy, SERVICE, request_id=f"req-{service.new_id()}")
        async with service.database.write() as db:
            if asyncio.get_running_loop().time() > valid_until_s:
                raise Unavailable("Outdated", f"the probe of node {source} is outdated")
            row = await rows.by_id(db, servers.TABLE, server_id)
            if row is None or row["host"] != source or not _is_protected(row):
                return None
            if obstacle := await self._host_obstacle(db, source):
                return obstacle
            await _expire_jobs(db, service, server_id)
            if await self._can_interrupt_migration(db, row):
                row = await interrupt_for_evacuation(db, service, row)
            if obstacle := decision.server_obstacle(row["vm_state"], row["task_state"]):
                return obstacle
            power_on = decision.starts_on_target(row["vm_state"], row["power"])
            spec = await _request_spec(db, row)
            target = await start_evacuation(db, service, context, row, spec, power_on=power_on)
        self._started_count += 1
        log.warning("host %s is dead: evacuating server %s to %s", source, server_id, target)
        AUDIT.record(
            Actor(INTERNAL, SERVICE.user_name, SERVICE.user_id, project_id=row["project_id"]),
            Operation("compute", "evacuate", f"/compute/v2.1/servers/{server_id}/action"),
            SUCCESS,
            service.env.wall_us(),
            request_id=context.request_id,
            source_host=source,
            target_host=target,
        )
        return None

    async def _can_interrupt_migration(self, db: Connection, row: ServerRow) -> bool:
        """Return True if a server is in a live migration, and its guest can be only on dead hosts.

        Otherwise the migration's job first completes it or rolls it back.
        """
        if (migration := await live_migrations.of_server(db, row)) is None:
            return False
        facts = await live_migrations.facts_of(db, self._service, migration)
        candidates = zip(live_migrations.hosts_of(migration), may_run_on(facts), strict=True)
        member_hosts = self._member_hosts(await hosts.list_health(db))
        overdue = {host.name for host in member_hosts if decision.is_overdue(host, self._settings)}
        return all(name in overdue for name, may_run in candidates if may_run)


def _is_protected(row: ServerRow) -> bool:
    """Return True if a server has opted in, has a guest to restore and is not being deleted."""
    return (
        decision.has_opted_in(row["metadata"])
        and servers.is_built(row)
        and row["task_state"] != "deleting"
    )


async def _expire_jobs(db: Connection, service: Service, server_id: str) -> None:
    """Make a server's jobs fail at their next attempt, instead of retrying against a dead host."""
    now_us = service.now_us()
    pending = JOBS.c.kind.in_(EXPIRING_KINDS), JOBS.c.deadline_us > now_us
    await rows.update_where(
        db, JOBS, {"deadline_us": now_us}, JOBS.c.subject_id == server_id, *pending
    )


async def _request_spec(db: Connection, row: ServerRow) -> RequestSpec:
    """Return a server's scheduling requirements, without affinity to servers on the dead host.

    Otherwise no member of an affinity group could be the first to leave.
    """
    source = servers.host_of(row)
    spec = await select_host.build_request_spec(db, row, excluded=frozenset({source}))
    group_hosts = {name: count for name, count in spec.group_hosts.items() if name != source}
    return spec._replace(same_host=spec.same_host - {source}, group_hosts=group_hosts)
