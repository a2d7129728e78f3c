"""Entry point of the API process, which serves all services on one port.

Run it as `python -m ringstack.apid.main --data DIR`. The process may crash at any time:
acknowledged changes are in the database, and other processes verify tokens without it.
"""

from __future__ import annotations

import gc

if __name__ == "__main__":
    gc.set_threshold(100_000)  # Otherwise, collections take a quarter of the import time.

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from authd.identity.password import WORKERS
from authd.service import Service as IdentityService
from authd.token.lookups import Lookups
from authd.token.revocation_feed import RevocationFeed
from core import fair_scheduler
from core.api.app import PROJECT, App, error_response
from core.api.fault import JSON, Fault
from core.api.server import ApiServer
from core.auth import keyring as keys
from core.env import Env
from core.errors import Unavailable
from core.http.client import Client
from core.http.forwarded import TrustedProxies
from core.http.request_recorder import RequestRecorder
from core.http.server import Handler, Request, Response
from core.http.server_certificate import tls_context
from core.installation import Config, Installation, database_url, has_queues, local_url
from core.node_health import health_problem
from core.observability.log import AccessLog
from core.observability.metrics import Metrics
from core.real import RealEnv
from core.rpc import service_wire
from core.rpc.queue_client import QueueClient
from core.rpc.service_server import ServiceCalls
from core.runtime import daemon
from core.service.context import ServiceContext
from core.sql.connection import DATABASE_AWAY
from core.sql.database import Database
from core.sql.sqlite import Connect, SqliteConnection
from ringstack.apid import database_watch, missed_deletions
from ringstack.apid.check.messages import REQUIRED_SERVICE
from ringstack.apid.control_plane import compose
from ringstack.apid.job_metrics import JobMetrics
from ringstack.apid.peers import Peers
from ringstack.apid.schema_gate import wait_for_schemas, wait_if_database_is_lost
from ringstack.apid.services import enabled_services
from ringstack.dashboard.login_links import LoginLinks
from ringstack.dashboard.request_context import PREFIX as CONSOLE
from ringstack.dashboard.request_context import Apis, ConsoleContext
from store.cluster import Cluster
from store.cluster_store import ClusterStore
from store.connect import connect
from store.contract import Store
from store.upload_journal import UploadCleanup
from volume.contract import Volumes
from volume.deferred import deferred_volumes_on

HEALTH_PATH = "/healthcheck"
TEXT = ("Content-Type", "text/plain")


class Mounts:
    """Router that dispatches requests by URL prefix, and counts and logs them.

    If `public_url` is configured, every URL in a response starts with it, regardless of how the
    request arrived.
    """

    def __init__(
        self, context: ServiceContext, apps: Sequence[App], metrics: Metrics, access: AccessLog
    ) -> None:
        public_url = context.config.public_url
        self._public = urlsplit(public_url) if public_url else None
        # Set later, because the console calls the mounted APIs.
        self.console: Handler | None = None
        self.node_problem: Callable[[], str] = str  # Returns a reason to fail the health check.
        self._context = context
        self._apps = apps
        self._probe: asyncio.Task[str | None] | None = None
        self._recorder = RequestRecorder(context.env, metrics, access)

    async def handle(self, request: Request) -> Response:
        """Dispatch a request to its service and record it."""
        if self._public is not None:
            request.scheme = self._public.scheme
            request.headers[b"host"] = self._public.netloc.encode()
        name, handler = self._find(request.path)
        loop = asyncio.get_running_loop()
        start_s = loop.time()
        response = await fair_scheduler.run_fairly(
            self._recorder.handle(name, handler, request), name
        )
        for observer in self._context.request_observers:
            observer(request.context.get(PROJECT, ""), response.status, loop.time() - start_s)
        return response

    def _find(self, path: str) -> tuple[str, Handler]:
        """Return the metrics name and the handler for a path."""
        if self.console is not None and _has_prefix(path, CONSOLE):
            return CONSOLE[1:], self.console
        for prefix, handler in self._context.handlers.items():
            if _has_prefix(path, prefix):
                return prefix[1:], handler
        for app in self._apps:
            if _has_prefix(path, app.prefix):
                return app.prefix[1:], app.handle
        return "api", self._index

    async def _index(self, request: Request) -> Response:
        if request.path == HEALTH_PATH:
            return await self._health()
        if request.path != "/":
            return error_response(Fault(404, "There is no service at this path."))
        if self.console is not None and "text/html" in (request.header("accept") or ""):
            return Response(303, [("Location", CONSOLE)])
        body = {"services": [app.base(request) for app in self._apps]}
        return Response(200, [JSON], msgspec.json.encode(body))

    async def _health(self) -> Response:
        """Report whether this node can serve API requests. Concurrent requests share one query."""
        if problem := self.node_problem():
            return Response(503, [TEXT, ("Retry-After", "5")], problem.encode())
        if self._probe is None or self._probe.done():
            self._probe = asyncio.create_task(database_watch.probe(self._context.database))
        if await asyncio.shield(self._probe) is None:
            return Response(200, [TEXT], b"OK")
        return Response(503, [TEXT, ("Retry-After", "5")], b"the database is unavailable")


def _has_prefix(path: str, prefix: str) -> bool:
    return path == prefix or path.startswith(prefix + "/")


def connect_storage(context: ServiceContext) -> None:
    """Provide the storage cluster, with the object store and the volume engine on top of it."""
    cluster = connect(context.installation, context.env)
    context.cleanup.callback(cluster.close)
    store = ClusterStore(cluster)
    context.provide(Cluster, cluster)
    context.provide(Store, store)
    keys = context.installation.volume_keys
    context.provide(Volumes, deferred_volumes_on(context.env, store, keys))

    async def abort_uploads(grant: str) -> bool:
        from proxy.s3.upload_cleanup import abort_uploads_of  # Most clouds never need it.

        return await abort_uploads_of(store, context.env, grant)

    context.provide(UploadCleanup, abort_uploads)


def provide_cluster_nodes(context: ServiceContext) -> None:
    """Provide the probes with which the compute service confirms the death of a host."""
    from computed.remote import ClusterNodes
    from ringstack.noded.reachability import NodeProber

    nodes: ClusterNodes = NodeProber(context.env, context.installation)
    context.provide(ClusterNodes, nodes)


def open_console(env: Env, config: Config, apis: Apis, tickets: LoginLinks) -> Handler:
    """Return the handler of the web console. `apis` handles its requests to any of the APIs."""
    objects = Client(local_url(config, config.object_port))
    location = config.public_object_url, config.object_port, config.region
    context = ConsoleContext(env, apis, objects, *location, tickets, Counter())

    async def handle(request: Request) -> Response:
        # Many clouds never serve a page, so the pages cost them neither start-up time nor memory.
        from ringstack.dashboard.app import Console

        return await Console(context).handle(request)

    return handle


def local_handler(context: ServiceContext, apis: Handler) -> Handler:
    """Return the handler for the local socket: the APIs, and the checker if it can run."""
    if REQUIRED_SERVICE in context.config.without:
        return apis
    from ringstack.apid.check.checker import open_checker

    return open_checker(context).wrap(apis)


async def open_services(context: ServiceContext, listener: socket.socket | None) -> list[App]:
    """Wait until the database is usable, open the enabled services, and return their APIs."""
    env, database = context.env, context.database
    installation, config = context.installation, context.config
    if not database.sqlite:
        await database_watch.wait_for_database(database, config, listener)
    await wait_if_database_is_lost(installation, database, listener)
    await wait_for_schemas(env, installation, database, listener)
    connect_storage(context)
    context.provide(Peers, Peers(env, installation))
    if has_queues(config):
        queues = QueueClient.local(env, installation)
        context.cleanup.callback(queues.close)
        context.provide(QueueClient, queues)
    if config.cluster_listen is not None:
        provide_cluster_nodes(context)
    definitions_by_name = {entry.name: entry.load() for entry in enabled_services(config.without)}
    definitions = list(definitions_by_name.values())
    apps = await compose(context, definitions)
    await missed_deletions.replay(installation, database, definitions_by_name)
    heartbeat_columns = (definition.heartbeat_column for definition in definitions)
    await database_watch.record_downtime(
        database, env, [column for column in heartbeat_columns if column is not None]
    )
    return apps


async def start(
    installation: Installation,
    env: Env,
    listener: socket.socket | None,
    sqlite: Connect = SqliteConnection,
) -> tuple[ServiceContext, list[App]]:
    """Open the services, and start again from the beginning if a database server fails midway."""
    config, secrets = installation.config(), installation.secrets()
    while True:
        database = Database(database_url(installation, config), connect=sqlite)
        context = ServiceContext(env, database, installation, config, secrets)
        try:
            return context, await open_services(context, listener)
        except Unavailable as error:
            if database.sqlite or error.code != DATABASE_AWAY:
                raise
        daemon.report_waiting("the database, which failed during the start")
        await context.cleanup.aclose()
        await database.close()
        await asyncio.sleep(database_watch.RECONNECT_S)


async def serve(data: Path, sqlite: Connect = SqliteConnection) -> None:
    """Serve until the process receives a stop signal."""
    installation, env = Installation(data), RealEnv(WORKERS)
    fair_scheduler.enable(env.cpu_s)
    listener = daemon.inherited_listener()
    context, apps = await start(installation, env, listener, sqlite)
    database, config, secrets = context.database, context.config, context.secrets
    job_metrics = JobMetrics(context)
    metrics, access = Metrics(job_metrics.collect), AccessLog()
    mounts, cluster = Mounts(context, apps, metrics, access), context.require(Cluster)
    mounts.node_problem = lambda: health_problem(
        installation, config, env.wall_us(), has_quorum=cluster.is_mostly_reachable()
    )
    tickets, local_apis = LoginLinks(env), local_handler(context, mounts.handle)
    if config.database and config.cluster_listen is not None:
        from ringstack.apid.login_link_lookup import ClusterLoginLinks

        tickets = ClusterLoginLinks(env, installation)
        context.cleanup.callback(tickets.close)
        local_apis = tickets.wrap(local_apis)
    mounts.console = open_console(env, config, mounts.handle, tickets)
    identity_service = context.require(IdentityService)
    lookups = Lookups(identity_service)
    if not database.sqlite:
        context.loops.append(lookups.preload_forever)
    revocation_feed = RevocationFeed(identity_service, secrets.cluster_key, lookups.handlers())
    service_calls = ServiceCalls(context.require(Peers).wrap(local_apis))
    revocation_feed.extra_handlers[service_wire.CALL] = service_calls.handle
    await revocation_feed.listen(installation.api_socket)
    server = ApiServer(
        mounts.handle, tls=tls_context(config), proxies=TrustedProxies(config.trusted_proxies)
    )
    port = await server.listen(config.listen, config.api_port, listener=listener)
    metrics_port = await daemon.serve_metrics(metrics)
    daemon.report_ready({"http": port, "metrics": metrics_port})
    tasks = [
        asyncio.ensure_future(background_loop())
        for background_loop in (
            lambda: keys.follow(identity_service.keyring),
            lambda: database_watch.monitor_database(database, env),
            job_metrics.refresh_forever,
            *context.loops,
        )
    ]
    stop_signal = asyncio.create_task(daemon.wait_for_signal(asyncio.Event()))
    await daemon.wait_for_stop_or_failure(stop_signal, tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await server.stop()
    await context.cleanup.aclose()
    revocation_feed.close()
    access.flush()
    await database.close()


def main() -> None:
    """Parse arguments and serve."""
    data = daemon.parse_data_directory("apid")
    try:
        daemon.run(lambda: serve(data))
    except Unavailable as error:
        # An external database that fails during start-up must not stop the storage daemons.
        if Installation(data).config().database:
            daemon.report_waiting(f"the database ({error.message})")
        raise


if __name__ == "__main__":
    main()
