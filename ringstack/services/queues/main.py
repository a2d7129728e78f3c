"""The queue daemon, which serves SQS, SNS and Zaqar to the relays of its node.

The supervisor holds the daemon's socket, and runs `python -m ringstack.services.queues.main --data
DIR` at the first connection. All state is in the ring, so the daemon may crash at any time.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

from core.auth.identity_address import locate_identity_service
from core.auth.identity_client import IdentityLink
from core.auth.keyring import load_when_ready
from core.aws.authenticator import Authenticator, RpcAuthenticator
from core.installation import Installation, object_url
from core.observability.metric_catalog import QUEUE_FORWARDED
from core.observability.metrics import Metrics
from core.outside_effects import OutsideEffects
from core.real import RealEnv
from core.rpc import queue_wire as wire
from core.rpc.link import FrameServer, Link
from core.rpc.membership import Member
from core.rpc.mtls import Trust
from core.rpc.queue_client import DAEMON, QueueClient
from core.rpc.queue_server import QueueCalls
from core.runtime import daemon
from ringstack.services.queues import usage
from ringstack.services.queues.delivery.worker import DeliveryWorker
from ringstack.services.queues.internal import InternalApi
from ringstack.services.queues.peers import CONNECT_TIMEOUT_S, Peers
from ringstack.services.queues.server import Api, QueueServer
from ringstack.services.queues.service import QueueService, Worker
from ringstack.services.queues.sns.api import SnsApi
from ringstack.services.queues.sqs.api import SqsApi
from ringstack.services.queues.sqs.move_tasks import MoveWorker
from ringstack.services.queues.zaqar.api import ZaqarApi
from store.cluster_store import ClusterStore
from store.connect import connect
from store.log_objects import StoreObjects
from store.master_keys import FileMasterKeys
from store.register.record_cache import RecordCache

DEPENDENCY_TIMEOUT_S = 2.0  # Wait at start for the devices and the identity service.
KEYS_TIMEOUT_S = 50.0
DRAIN_TIMEOUT_S = 4.0
FLUSH_TIMEOUT_S = 2.0  # Wait at shutdown for replaced blobs to be recorded.


def create_apis(service: QueueService, authenticator: Authenticator, region: str) -> dict[str, Api]:
    """Create the APIs, by their names in `queue_wire`."""
    return {
        wire.SQS: SqsApi(service, authenticator, region),
        wire.SNS: SnsApi(service, authenticator, region),
        wire.ZAQAR: ZaqarApi(service, authenticator, region),
        wire.INTERNAL: InternalApi(service, authenticator, region),
    }


def create_workers(
    service: QueueService, authenticator: Authenticator, effects: OutsideEffects | None = None
) -> list[Worker]:
    """Create the background workers."""
    delivery = DeliveryWorker(service, authenticator)
    delivery.outside_effects = effects or OutsideEffects()
    return [delivery, MoveWorker()]


async def follow_membership(peers: Peers, trust: Trust) -> None:
    """Pass changes of the cluster's membership list to `peers`, until cancelled."""
    while True:
        peers.set_members(trust.membership().members)
        await asyncio.sleep(daemon.MEMBERSHIP_POLL_S)


async def serve(data: Path) -> None:
    """Serve calls until a stop signal arrives."""
    installation, env = Installation(data), RealEnv()
    config, key = installation.config(), installation.secrets().cluster_key
    cluster = connect(installation, env)
    store = ClusterStore(cluster, cache=RecordCache(cluster))
    keyring = await load_when_ready(installation.keys, KEYS_TIMEOUT_S)
    endpoint = locate_identity_service(installation, config)
    identity = IdentityLink(env, endpoint.address, key, keyring, trust=endpoint.trust)
    identity.follow_service(installation)
    identity.start()
    trust = Trust(installation.identity)

    def connect_to(member: Member) -> QueueClient:
        link = Link(env, member.address, key, trust=trust, node=member.name)
        return QueueClient(link, CONNECT_TIMEOUT_S)

    peers, tasks = Peers(config.node, connect_to), []
    if config.cluster_listen is not None:
        tasks.append(asyncio.create_task(follow_membership(peers, trust)))
    objects, masters = StoreObjects(store, wire.ACCOUNT), FileMasterKeys(installation.object_keys)
    service = QueueService(env, objects, masters, config.queue, peers.owner_of, object_url(config))
    authenticator = RpcAuthenticator(identity, cluster.is_format_active)
    service.workers += create_workers(
        service, authenticator, OutsideEffects.of(installation, config)
    )
    server = QueueServer(service, create_apis(service, authenticator, config.region), peers)
    await asyncio.gather(
        cluster.wait_up(DEPENDENCY_TIMEOUT_S), identity.wait_synced(DEPENDENCY_TIMEOUT_S)
    )
    calls = QueueCalls(server.handle)
    frames = FrameServer(env, key, calls.handle)
    if (listener := daemon.inherited_listener()) is None:
        await frames.listen(installation.socket(DAEMON))
    else:
        await frames.accept_from(listener)
    metrics = Metrics(lambda: [*usage.samples(service), QUEUE_FORWARDED.sample(server.forwarded)])
    tasks.append(asyncio.create_task(service.maintain_forever()))
    stop_signal = asyncio.create_task(daemon.wait_for_signal(asyncio.Event()))
    daemon.report_ready({"metrics": await daemon.serve_metrics(metrics)})
    await daemon.wait_for_stop_or_failure(stop_signal, tasks)
    for task in tasks:
        task.cancel()
    for project in service.projects.values():
        project.finish_polls()
    await calls.drain(DRAIN_TIMEOUT_S)
    frames.flush()
    frames.close()
    service.close()
    peers.close()
    await store.reaper.flush(FLUSH_TIMEOUT_S)
    identity.close()
    cluster.close()


def main() -> None:
    """Parse arguments and serve."""
    data = daemon.parse_data_directory("queued")
    daemon.run(lambda: serve(data))


if __name__ == "__main__":
    main()
