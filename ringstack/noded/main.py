"""Entry point of the node daemon, which runs each machine's background work.

Run it with `python -m ringstack.noded.main --data DIR`. It repairs its node's devices, fetches
newer rings and membership lists, and admits joining nodes. One node daemon also sweeps the whole
cluster. No client response depends on it: it may be down at any time, and its work is only delayed.
"""

from __future__ import annotations

import asyncio
import os
from functools import partial
from pathlib import Path

from core.env import Env
from core.installation import Installation, has_telemetry
from core.jump_safe_clock import SECOND_US
from core.observability.metrics import Metrics
from core.real import RealEnv
from core.rpc.mtls import Trust
from core.runtime import daemon
from core.settings.backup import LOADING
from proxy.notification.selection import record_events
from proxy.s3 import storage_class
from proxy.s3.operations.expiration import LifecycleWorker
from ring.epoch import Epoch
from ring.store import RingStore
from ringstack.noded import device_cluster_record
from ringstack.noded.backup.schedule import back_up_data_forever, back_up_forever
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.cluster_state.lease import Fence
from ringstack.noded.cluster_state.settings.follower import follow_shared_settings
from ringstack.noded.conductor import RingFiles, conduct, follow_throttle
from ringstack.noded.format_agreement import agree_forever
from ringstack.noded.gossip import Gossip
from ringstack.noded.metrics import NodeMetrics
from ringstack.noded.metrics_endpoint import MetricsEndpoint
from ringstack.noded.role import Loops, Role
from ringstack.noded.scraping import NodeScraper, daemon_states, store_history_forever
from ringstack.noded.server import NodeServer
from store.cluster_store import ClusterStore
from store.connect import connect
from store.rebalance.conductor import Conductor
from store.repair.agent import Agent
from store.shards import ShardLimits
from store.sweep import agent as sweep

NICE = 5  # Lower priority, so that client requests come first when CPUs are scarce.
STOP_S = 1.0  # Time for cancelled tasks to close their database connections.


async def serve(data: Path) -> None:
    """Run the daemon until it is signalled to stop."""
    installation = Installation(data)
    config = installation.config()
    env = RealEnv()
    cluster = connect(installation, env, background=True)
    # Lifecycle rules empty shards, which this process then merges.
    store = ClusterStore(cluster, shard_limits=ShardLimits(rows=config.shard_rows))
    record_events(store.changes)  # For lifecycle rules. The proxies deliver the events.
    rings = RingStore(installation.ring)
    agent = Agent(cluster, store, config.node)
    release_removed_devices(installation, cluster.epoch)

    def new_epoch(epoch: Epoch) -> None:
        agent.request_pass()
        release_removed_devices(installation, epoch)

    cluster.on_epoch = new_epoch
    expiration = LifecycleWorker(
        env,
        store,
        day_us=config.lifecycle_day_s * SECOND_US,
        classes=storage_class.validate_mapping(config.storage_classes, store.policies),
        throttle=agent.throttle.acquire,
    )
    ring_files = RingFiles(env, installation)
    sources = NodeMetrics(installation, config, cluster, agent, expiration, ring_files)
    metrics = Metrics(sources.collect)
    scraper = NodeScraper(
        config.node, metrics, lambda: daemon_states(installation), sources.device_names
    )
    ports = {"metrics": await daemon.serve_metrics(metrics)}

    def is_sweeper() -> bool:
        if config.backup.recovery == LOADING:
            return False  # The restore has not written the records that reference its blobs yet.
        is_reachable = bool if sources.gossip is None else sources.gossip.is_reachable
        return sweep.sweeping_node(cluster.epoch, is_reachable) == config.node

    tasks = [
        asyncio.create_task(agent.run()),
        asyncio.create_task(follow_throttle(rings, agent)),
        asyncio.create_task(sweep.run_forever(cluster, is_sweeper)),
        asyncio.create_task(expiration.run_forever(is_sweeper, store.time.now_us)),
    ]
    if has_telemetry(config):
        tasks.append(asyncio.create_task(store_history_forever(env, installation, scraper)))
    if (listener := daemon.inherited_listener()) is not None:
        ports["prometheus"] = listener.getsockname()[1]
        endpoint = MetricsEndpoint(installation, scraper.scrape)
        tasks.append(asyncio.create_task(endpoint.serve_forever(listener)))
    trust = Trust(installation.identity) if config.cluster_listen is not None else None
    role = Role(env, installation, trust)
    tasks.append(asyncio.create_task(role.run_duties(partial(role_duties, env, sources, store))))
    if trust is not None:
        tasks += map(asyncio.create_task, await join_cluster(env, sources, trust, role))
    daemon.report_ready(ports)
    stop_signal = asyncio.create_task(daemon.wait_for_signal(asyncio.Event()))
    # Exit if a task dies, because without repair no lost data would be noticed.
    await daemon.wait_for_stop_or_failure(stop_signal, tasks)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks, timeout=STOP_S)
    cluster.close()


def role_duties(env: Env, sources: NodeMetrics, store: ClusterStore, fence: Fence | None) -> Loops:
    """Yield the loops that depend on the node's role. `fence` is None except on the primary."""
    installation, config = sources.installation, sources.config
    sources.conductor = None
    if config.cluster_listen is not None:
        yield agree_forever(env, installation, is_primary=fence is not None)
    if fence is None:
        return
    if not has_controllers(installation):
        RingStore(installation.ring).track_built_epochs()
    ring_files = RingFiles(env, installation, fence)
    throttle = sources.agent.throttle
    sources.conductor = Conductor(sources.cluster, store.registers, ring_files, throttle)
    yield conduct(sources.conductor)
    if hours := config.backup.interval_hours:
        yield back_up_forever(env, installation, hours)
        if config.backup.repository:
            yield back_up_data_forever(env, installation)


async def join_cluster(env: Env, sources: NodeMetrics, trust: Trust, role: Role) -> Loops:
    """Start the server for other nodes, and return the loops that only a cluster's nodes run."""
    # A single machine never needs it.
    from ringstack.noded.database_cluster.metrics import DatabaseMetrics

    installation, cluster = sources.installation, sources.cluster
    server = NodeServer(env, installation, trust, sources.agent.request_pass)
    await server.listen()
    sources.gossip = Gossip(
        env,
        installation,
        trust,
        cluster.install,
        role.stage_returning_devices,
        role.load_committed_keys,
    )
    sources.database = DatabaseMetrics(env, installation, trust)

    def install_newest_ring() -> None:
        cluster.install(sources.rings.newest())

    async def serve_until_cancelled() -> None:
        # An exiting process waits for its threads, and would answer new requests with errors.
        # Clients repeat a request only if it gets no answer.
        try:
            await daemon.watch_membership(trust, server.frames)
        finally:
            server.frames.close()

    return (
        sources.gossip.run_forever(),
        sources.database.refresh_forever(),
        role.follow_database(install_newest_ring),
        follow_shared_settings(installation, trust),
        serve_until_cancelled(),
        device_cluster_record.copy_membership_forever(installation, trust),
    )


def release_removed_devices(installation: Installation, epoch: Epoch) -> None:
    """Delete this node's `device-<ID>` files for IDs that are no longer in the ring.

    This allows the removed devices to be used again.
    """
    ids = {device.id for device in epoch.devices}
    for path in installation.known.glob("device-*"):
        number = path.name.removeprefix("device-").partition(".")[0]
        if number.isdigit() and int(number) not in ids:
            path.unlink(missing_ok=True)


def main() -> None:
    """Parse arguments and serve."""
    data = daemon.parse_data_directory("noded")
    os.nice(NICE)
    daemon.run(lambda: serve(data))


if __name__ == "__main__":
    main()
