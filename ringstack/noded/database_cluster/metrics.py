"""The metrics of the database cluster. Each controller reports its own view of all three."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator

from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from core.observability import metric_catalog as catalog
from core.observability.metric_catalog import Sample
from core.rpc.mtls import Trust
from ringstack.noded.database_cluster.verdict import Health, synchronous_standbys

log = logging.getLogger("ringstack.noded")

EVERY_S = 30.0  # A query takes 15 TLS handshakes. The alerts wait for at least a minute.


class DatabaseMetrics:
    """The result of a periodic health query, so that a scrape never waits for another node."""

    def __init__(self, env: Env, installation: Installation, trust: Trust) -> None:
        self._env = env
        self._installation = installation
        self._trust = trust
        self._health: Health | None = None

    def collect(self) -> Iterator[Sample]:
        """Yield the samples of the last query, or none unless this node is a controller."""
        if self._health is not None:
            yield from health_samples(self._health)

    async def refresh_forever(self) -> None:
        """Query the controllers every `EVERY_S` seconds, until cancelled."""
        node = self._installation.config().node
        while True:
            await asyncio.sleep(EVERY_S)
            if node not in self._trust.membership().controllers:
                self._health = None
                continue
            # Other nodes never need it.
            from ringstack.noded.database_cluster.health import query_health

            try:
                self._health = await query_health(self._env, self._installation)
            except (RingstackError, OSError) as error:
                log.warning("cannot query the health of the database cluster: %s", error)
                self._health = None


def health_samples(health: Health) -> Iterator[Sample]:
    """Yield the samples for one result of the health query. Pure."""
    for report in health.controllers:
        name = report.name
        yield catalog.CONTROLLER_UP.sample(report.has_etcd_quorum, name, "etcd")
        yield catalog.CONTROLLER_UP.sample(health.serves_database(name), name, "postgresql")
        yield catalog.DATABASE_PRIMARY.sample(name == health.database_primary, name)
        if name == health.database_primary:
            yield catalog.DATABASE_STANDBYS.sample(len(synchronous_standbys(report)))
        if name in health.lag_bytes:
            yield catalog.DATABASE_LAG.sample(health.lag_bytes[name], name)
        if report.size_bytes:
            yield catalog.DATABASE_FREE.sample(report.free_bytes, name)
            yield catalog.DATABASE_SIZE.sample(report.size_bytes, name)
