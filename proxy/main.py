"""The proxy process, which serves S3 and Swift on one port.

Run it with `python -m proxy.main --data DIR --number N`. Several proxies share one listening
socket, which the supervisor holds. All their state is also in the cluster, so any proxy may crash
at any time.
"""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Callable
from functools import partial
from ipaddress import ip_network
from pathlib import Path
from urllib.parse import quote, urlsplit

from core import node_health
from core.auth.identity_address import locate_identity_service
from core.auth.identity_client import IdentityLink
from core.auth.keyring import load_when_ready
from core.aws.authenticator import RpcAuthenticator
from core.format_record import is_active
from core.http.forwarded import TrustedProxies
from core.http.server import HttpServer
from core.http.server_certificate import tls_context
from core.installation import Config, Installation, Secrets, has_queues, has_telemetry
from core.observability.log import AccessLog
from core.observability.metric_catalog import (
    BUCKET_EVENTS_DROPPED,
    RECORD_CACHE_HITS,
    RECORD_CACHE_SIZE,
)
from core.observability.metrics import Metrics
from core.outside_effects import OutsideEffects
from core.real import RealEnv
from core.rpc.queue_client import QueueClient
from core.rpc.service_client import ServiceLink
from core.runtime import daemon
from proxy import expirer, layers
from proxy.encryption.bucket_default import BucketEncryption
from proxy.iam_relay import IamRelay
from proxy.notification.backlog_report import backlog_samples
from proxy.notification.notifier import Notifier
from proxy.notification.rules import SHARED_FORMAT
from proxy.notification.selection import CONSUMER, record_events
from proxy.queue_routing import start_daemon_when_needed
from proxy.quota import Quotas
from proxy.router import Router
from proxy.s3 import storage_class
from proxy.s3.app import Interceptor, S3Api
from proxy.s3.short_path import ShortPath
from proxy.swift.app import SwiftApi
from proxy.transfer.replicator import Replicator, Settings
from store.cached_read import CachedReads
from store.cluster_store import ClusterStore
from store.connect import connect
from store.contract import Store
from store.master_keys import FileMasterKeys
from store.register.record_cache import RecordCache
from store.shards import ShardLimits

CONNECT_TIMEOUT_S = 3.0  # Wait for devices that may be down. After that, requests bypass them.
FLUSH_TIMEOUT_S = 2.0  # Wait at shutdown for replaced blobs and changes to be recorded.
FINAL_REPORT_TIMEOUT_S = 1.0  # Wait at shutdown for telemetry, which may be stopping too.
# Wait for the identity service, which starts concurrently. No token is accepted without it.
IDENTITY_TIMEOUT_S = 10.0
KEYS_TIMEOUT_S = 50.0  # Wait for the keys, which `up` or another process may still be creating.


async def serve(data: Path, number: int, interceptor: Interceptor | None = None) -> None:
    """Serve requests until a stop signal arrives."""
    installation = Installation(data)
    config, secrets = installation.config(), installation.secrets()
    env = RealEnv()
    cluster = connect(installation, env)
    cache = RecordCache(cluster)
    store = ClusterStore(
        cluster,
        shard_limits=ShardLimits(rows=config.shard_rows),
        cache=cache,
        shares_containers=config.proxy_count > 1 or config.cluster_listen is not None,
    )
    changes = store.changes
    metrics = Metrics(
        lambda: [
            RECORD_CACHE_HITS.sample(cache.hits),
            RECORD_CACHE_SIZE.sample(cache.size_bytes),
            BUCKET_EVENTS_DROPPED.sample(changes.backlogs.dropped),
            *replicator.samples(with_backlogs=number == 0),
            *(
                backlog_samples(changes.statuses, changes.unforwarded_us, env.wall_us())
                if number == 0
                else ()
            ),
        ]
    )
    access = AccessLog()
    identity = await identity_link(installation, env, secrets)
    identity.follow_service(installation)
    identity.start()
    masters = FileMasterKeys(installation.object_keys)
    queues = QueueClient.local(env, installation) if has_queues(config) else None
    notifier = Notifier(env, queues, config.region, partial(is_active, installation, SHARED_FORMAT))
    record_events(changes)
    changes.receivers[CONSUMER] = notifier
    api = ServiceLink.to_api(env, installation)
    top = layers.compose(
        store, env, masters, BucketEncryption() if config.encrypt_objects else None
    )
    authenticator = RpcAuthenticator(identity, cluster.is_format_active)
    allow = tuple(map(ip_network, config.replication_allow))
    settings = Settings(allow, config.storage_classes, OutsideEffects.of(installation, config))
    replicator: Replicator = Replicator(env, top, changes, masters, authenticator, settings)
    router = create_router(
        env,
        top,
        config,
        authenticator,
        metrics,
        access,
        health_problem=lambda: node_health.health_problem(
            installation, config, env.wall_us(), has_quorum=cluster.is_mostly_reachable()
        ),
        cached=None if interceptor else store.cached,
        interceptor=interceptor,
        notifier=notifier,
        replicator=replicator,
        relay=IamRelay(api),
        queues=queues,
    )
    tls, proxies = tls_context(config), TrustedProxies(config.trusted_proxies)
    handle = partial(interceptor.serve, router.handle) if interceptor else router.handle
    server = HttpServer(handle, tls=tls, proxies=proxies, immediate=router.handle_immediately)
    await asyncio.gather(
        cluster.wait_up(CONNECT_TIMEOUT_S), identity.wait_synced(IDENTITY_TIMEOUT_S)
    )
    port = await server.listen(
        config.listen, config.object_port, listener=daemon.inherited_listener()
    )
    metrics_port = await daemon.serve_metrics(metrics)
    path = f"/metric/host/{quote(config.node, safe='')}/traffic"
    tasks = []
    if has_telemetry(config):
        send = partial(api.call, "POST", path)
        tasks.append(asyncio.create_task(router.traffic.report_forever(send)))
    if number == 0:
        tasks.append(asyncio.create_task(expirer.run_forever(cluster, store, config.node)))
        tasks.append(asyncio.create_task(changes.recover_forever(config.node)))
    if number == 0 and queues is not None:
        tasks.append(asyncio.create_task(start_daemon_when_needed(store, queues)))
    daemon.report_ready({"http": port, "metrics": metrics_port})
    await daemon.wait_for_signal(asyncio.Event())
    for task in tasks:
        task.cancel()
    await server.stop()
    flushes = [store.reaper.flush(FLUSH_TIMEOUT_S), changes.flush(FLUSH_TIMEOUT_S)]
    if has_telemetry(config):
        send = partial(api.call, "POST", path, timeout_s=FINAL_REPORT_TIMEOUT_S)
        flushes.append(router.traffic.report(send))
    await asyncio.gather(*flushes)
    access.flush()
    identity.close()
    api.close()
    if queues is not None:
        queues.close()
    cluster.close()


async def identity_link(installation: Installation, env: RealEnv, secrets: Secrets) -> IdentityLink:
    """Wait until the token keys are available, then return a client for the identity service."""
    keyring = await load_when_ready(installation.keys, KEYS_TIMEOUT_S)
    _, address, trust = locate_identity_service(installation, installation.config())
    return IdentityLink(env, address, secrets.cluster_key, keyring, trust=trust)


def create_router(  # noqa: PLR0913
    env: RealEnv,
    store: Store,
    config: Config,
    authenticator: RpcAuthenticator,
    metrics: Metrics,
    access: AccessLog,
    *,
    health_problem: Callable[[], str] = str,
    cached: CachedReads | None = None,
    notifier: Notifier | None = None,
    replicator: Replicator | None = None,
    relay: IamRelay | None = None,
    queues: QueueClient | None = None,
    interceptor: Interceptor | None = None,
) -> Router:
    """Create the router that serves S3 and Swift from one store.

    `cached` enables the short path. It must belong to the store that `store` wraps.
    """
    public = urlsplit(config.public_object_url)
    domains = (*config.domains, *filter(None, [public.hostname]))
    quotas = Quotas(store)
    s3 = S3Api(
        store,
        env,
        authenticator,
        region=config.region,
        domains=domains,
        classes=storage_class.validate_mapping(config.storage_classes, store.policies),
        quotas=quotas,
        notifier=notifier,
        replicator=replicator,
        is_format_active=authenticator.is_format_active,
        interceptor=interceptor,
    )
    keys = authenticator.cached_access_key
    return Router(
        env,
        s3,
        SwiftApi(store, env, authenticator, health_problem=health_problem, quotas=quotas),
        metrics=metrics,
        access=access,
        public_url=config.public_object_url,
        relay=relay,
        queues=queues,
        short_path=None if cached is None else ShortPath(s3, cached, keys).respond,
    )


def main() -> None:
    """Parse arguments and serve."""
    parser = argparse.ArgumentParser(prog="proxy")
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--number", type=int, default=0)
    arguments = parser.parse_args()
    daemon.run(lambda: serve(arguments.data, arguments.number))


if __name__ == "__main__":
    main()
