"""The node daemon's own metrics: the node, replication and ring changes.

Every value is a by-product of the daemon's work, so a scrape sends no message to another node.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING

from core.backup_status import REPOSITORY, STORE, read_status, repository_copy
from core.data_format import DATA_FORMAT
from core.errors import RingstackError
from core.http.server_certificate import certificate_expiry
from core.installation import Config, Installation
from core.observability import metric_catalog as catalog
from core.observability.metric_catalog import Sample
from proxy.s3.operations.expiration import LifecycleWorker
from ringstack.noded.conductor import RingFiles
from ringstack.noded.gossip import Gossip
from store.cluster import Cluster
from store.rebalance.conductor import Conductor
from store.repair.agent import Agent

if TYPE_CHECKING:
    from ringstack.noded.database_cluster.metrics import DatabaseMetrics


@cache
def _release_version() -> str:
    from importlib.metadata import version  # Only a scrape needs this import.

    return version("ringstack")


@dataclass
class NodeMetrics:
    """The sources of the node daemon's metrics.

    Only the primary node has a `conductor`, and only the nodes of a cluster have `gossip` and
    `database`.
    """

    installation: Installation
    config: Config
    cluster: Cluster
    agent: Agent
    lifecycle: LifecycleWorker
    rings: RingFiles
    conductor: Conductor | None = None
    gossip: Gossip | None = None
    database: DatabaseMetrics | None = None

    def device_names(self) -> list[str]:
        """Return the names of the devices that the ring assigns to this node."""
        devices = self.cluster.epoch.devices
        return [device.name for device in devices if device.node == self.config.node]

    def collect(self) -> Iterator[Sample]:
        """Yield the current samples."""
        yield from self._node_samples()
        yield from self._replication_samples()
        if self.database is not None:
            yield from self.database.collect()
        if self.conductor is None:
            return
        for samples in (self._rebalance_samples(self.conductor), self._backup_samples()):
            # An unreadable file must not hide the other metrics.
            with contextlib.suppress(RingstackError, OSError):
                yield from samples

    def _node_samples(self) -> Iterator[Sample]:
        yield catalog.CLOCK.sample(self.cluster.env.wall_us() / 1e6)
        yield catalog.BUILD_INFO.sample(1, _release_version(), str(DATA_FORMAT))
        yield catalog.PRIMARY_NODE.sample(self.conductor is not None)
        reachable, unreachable = (0, 0) if self.gossip is None else self.gossip.peer_counts()
        yield catalog.PEERS.sample(reachable, "reachable")
        yield catalog.PEERS.sample(unreachable, "unreachable")
        if (expiry := certificate_expiry(self.config)) is not None:
            yield catalog.CERTIFICATE_EXPIRY.sample(expiry.timestamp())

    def _replication_samples(self) -> Iterator[Sample]:
        yield catalog.RING_EPOCH.sample(self.cluster.epoch.number)
        unavailable, incomplete = self.agent.missing_replicas()
        yield catalog.MISSING_REPLICAS.sample(unavailable, "unavailable")
        yield catalog.MISSING_REPLICAS.sample(incomplete, "incomplete")
        yield catalog.REPAIR_BYTES.sample(self.agent.throttle.spent_bytes, "blob")
        yield catalog.REPAIR_BYTES.sample(self.agent.throttle.register_bytes, "register")
        done = self.lifecycle.done
        yield catalog.LIFECYCLE_ACTIONS.sample(done.objects, "expire_object")
        yield catalog.LIFECYCLE_ACTIONS.sample(done.versions, "expire_version")
        yield catalog.LIFECYCLE_ACTIONS.sample(done.uploads, "abort_upload")
        yield catalog.LIFECYCLE_ACTIONS.sample(done.moved, "transition")

    def _rebalance_samples(self, conductor: Conductor) -> Iterator[Sample]:
        yield catalog.REBALANCE_ACTIVE.sample(self.cluster.epoch.joint or self.rings.active)
        yield catalog.REBALANCE_PAUSED.sample(self.rings.paused)
        progress = conductor.last_progress
        yield catalog.REBALANCE_BYTES.sample(progress.movement.size_bytes)
        yield catalog.REBALANCE_PARTITIONS.sample(progress.movement.parts + progress.waiting)

    def _backup_samples(self) -> Iterator[Sample]:
        status, interval_hours = read_status(self.installation), self.config.backup.interval_hours
        yield catalog.BACKUP_INTERVAL.sample(interval_hours * 3600)
        copies = {"external": status.newest_external}
        if interval_hours:
            copies["store"] = status.copies.get(STORE)
        if self.config.backup.repository:
            copies[REPOSITORY] = repository_copy(status, self.config)
        for location, copy in copies.items():
            yield catalog.BACKUP_TIME.sample(0 if copy is None else copy.created_us / 1e6, location)
