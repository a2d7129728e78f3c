"""Monitoring of the database by the API process: at start-up, and while it serves requests."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import AsyncIterator, Iterable

import sqlalchemy as sa

from core.api.app import error_response
from core.api.fault import Fault
from core.api.server import ApiServer
from core.env import Env
from core.errors import Unavailable
from core.http.message import RETRY_AFTER, with_retry_after
from core.http.server import Request, Response
from core.http.server_certificate import tls_context
from core.installation import Config
from core.runtime import daemon
from core.sql import rows
from core.sql.connection import database_unavailable
from core.sql.database import Database
from core.sql.outage import PROBE_INTERVAL_S
from ringstack.apid.services import enabled_services
from ringstack.dashboard.request_context import PREFIX as CONSOLE

log = logging.getLogger("ringstack.apid")

PROBE_TIMEOUT_S = 5.0
RECONNECT_S = 0.5
# A failover ends all sessions, so the oldest one shows since when the server has been reachable.
REACHABLE_SINCE_US = sa.text(
    "SELECT (extract(epoch from min(backend_start)) * 1000000)::bigint FROM pg_stat_activity "
    "WHERE datname = current_database() AND usename = current_user"
)


async def probe(database: Database) -> str | None:
    """Query the database. Return the reason if it is unavailable, or None if it responds."""
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S), database.read() as db:
            await db.execute(sa.select(1))
    except TimeoutError:
        return f"no response within {PROBE_TIMEOUT_S:.0f} s"
    except Unavailable as error:
        cause = getattr(error.__cause__, "orig", error.__cause__)
        return str(cause) or type(cause).__name__
    return None


async def wait_for_database(
    database: Database, config: Config, listener: socket.socket | None
) -> None:
    """Wait until an external database responds, however long that takes.

    After a power failure, a node may start before its database server. Meanwhile the supervisor
    keeps the storage daemons running, and API clients get 503 instead of a hanging connection.

    Args:
        database: The control plane's database.
        config: The node's settings, for the API address and the certificate.
        listener: The API socket inherited from the supervisor, if any. It stays open.
    """
    reason = await probe(database)
    if reason is None:
        return
    log.error("waiting for the database: %s", reason)
    daemon.report_waiting(f"the database ({reason})")
    async with serving_unavailable(config, listener, database_unavailable().message):
        while await probe(database) is not None:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(RECONNECT_S)


@contextlib.asynccontextmanager
async def serving_unavailable(
    config: Config, listener: socket.socket | None, message: str
) -> AsyncIterator[None]:
    """Respond to every request with 503 and `message` during the block, in its API's format."""
    formats = {
        api.prefix: api.conventions.format_error
        for entry in enabled_services(config.without)
        for api in entry.load().apis
    }

    async def respond(request: Request) -> Response:
        prefix = "/" + request.path[1:].partition("/")[0]
        if prefix == CONSOLE:
            return Response(503, [("Content-Type", "text/plain"), RETRY_AFTER], message.encode())
        return with_retry_after(formats.get(prefix, error_response)(Fault(503, message)))

    server = ApiServer(respond, tls=tls_context(config))
    await server.listen(config.listen, config.api_port, listener=listener and listener.dup())
    try:
        yield
    finally:
        await server.stop()


async def record_downtime(
    database: Database, env: Env, heartbeat_columns: Iterable[sa.ColumnElement[int]]
) -> None:
    """Record the period in which no API process was running in `database.outages`.

    The period starts at the newest stored heartbeat of any host, because that is when an API
    process last worked. The period ends now.

    With a shared database, other API processes may have stored the first heartbeats after an
    outage already. The outage then lasted from the newest older heartbeat until the oldest session
    of the database began.

    Raises:
        Unavailable: The database does not respond.
    """
    async with database.read() as db:
        heartbeats_us = [
            heartbeat_us
            for column in heartbeat_columns
            for heartbeat_us in await rows.fetch_values(db, sa.select(column))
        ]
        since_us = 0 if database.sqlite else (await db.execute(REACHABLE_SINCE_US)).scalar_one()
    if before_us := max((us for us in heartbeats_us if us < since_us), default=0):
        database.outages.record(before_us, since_us)
    if newest_us := max(heartbeats_us, default=0):
        database.outages.record(newest_us, database.now_us(env.wall_us()))


async def monitor_database(database: Database, env: Env) -> None:
    """Open an empty write transaction every `PROBE_INTERVAL_S` seconds, until cancelled.

    These probes let `database.outages` detect an outage even if no request uses the database.
    """
    while True:
        with contextlib.suppress(Unavailable):  # The database has logged and recorded the error.
            # A heartbeat needs the write lock, which can be stuck while reads still work.
            async with database.write():
                pass
            database.outages.record_probe(database.now_us(env.wall_us()))
        await asyncio.sleep(PROBE_INTERVAL_S)
