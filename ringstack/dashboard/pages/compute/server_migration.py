"""The migration tab of a server's page, on which administrators run live migrations."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute import servers
from ringstack.dashboard.pages.compute.server_detail import show_tab
from ringstack.dashboard.request_context import PageRequest, page_message

HISTORY_MAX = 10


def copied_percent(migration: dict[str, Any]) -> int:
    """Return the share of a guest's memory that needs no further copying, from 0 to 100."""
    total_bytes = migration.get("memory_total_bytes") or 0
    remaining_bytes = migration.get("memory_remaining_bytes") or 0
    return max(0, 100 * (total_bytes - remaining_bytes) // total_bytes) if total_bytes else 0


async def migration_form(context: PageRequest, message: str = "") -> Response:
    """Render the running live migration or the form that starts one, and earlier migrations."""
    server_id = context.path_params["server"]
    history_path = f"/os-migrations?instance_uuid={quote(server_id, safe='')}&limit={HISTORY_MAX}"
    server, services, running, history = await asyncio.gather(
        servers.get_server(context),
        servers.call_api(context, "GET", "/os-services?binary=nova-compute"),
        servers.call_api(context, "GET", f"{servers.server_path(server_id)}/migrations"),
        servers.call_api(context, "GET", history_path),
    )
    migration = next(iter(running["migrations"]), None)
    return await show_tab(
        context,
        "server-migration.html",
        server,
        message,
        hosts=sorted(
            service["host"]
            for service in services["services"]
            if (service["status"], service["state"]) == ("enabled", "up")
            and service["host"] != server.get("OS-EXT-SRV-ATTR:host")
        ),
        migration=migration,
        percent=copied_percent(migration or {}),
        history=history["migrations"],
    )


async def migrate(context: PageRequest) -> Response:
    """Start a live migration to the selected host, or to the scheduler's choice."""
    action = {"host": context.field("host") or None, "block_migration": "auto"}
    try:
        await servers.run_action(context, {"os-migrateLive": action})
    except Refused as error:
        return await migration_form(context, page_message(error))
    return _redirect(context)


async def abort(context: PageRequest) -> Response:
    """Abort a live migration, which leaves the server running on its source host."""
    path = servers.server_path(context.path_params["server"])
    migration_id = quote(context.field("migration"), safe="")
    try:
        await servers.call_api(context, "DELETE", f"{path}/migrations/{migration_id}")
    except NotFound:
        return await migration_form(context, "The migration has already ended.")
    except Refused as error:
        return await migration_form(context, page_message(error))
    return _redirect(context)


def _redirect(context: PageRequest) -> Response:
    return login.redirect(f"{servers.server_url(context.path_params['server'])}/migration")
