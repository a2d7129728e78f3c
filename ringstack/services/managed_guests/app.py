"""The definition of the managed guests service. See docs/internals/managed-guests.md."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from functools import partial

import sqlalchemy as sa

from authd import reserved
from authd.identity_api import IdentityAPI, on_project_deleted
from blockd.read_model import backup, volume
from blockd.volume_api import VolumeAPI
from computed.read_model import server
from computed.server_api import ServerAPI
from core.api.fault import Fault
from core.errors import RingstackError
from core.service.context import ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.quota import UNLIMITED
from networkd.fault import in_use
from networkd.port_api import PortAPI
from ringstack.services.managed_guests.agent_routes import AgentRoutes
from ringstack.services.managed_guests.guest_api import USER_ID, GuestAPI
from ringstack.services.managed_guests.migrations import SCHEMA
from ringstack.services.managed_guests.service import POLICY, Service
from ringstack.services.managed_guests.tables import guest

log = logging.getLogger("ringstack.guests")

DELETING_POLL_S, IDLE_POLL_S = 1.0, 60.0


async def open_service(context: ServiceContext) -> Service:
    """Create the service's state and its `GuestAPI` when the API process starts."""
    apis = context.require(ServerAPI), context.require(PortAPI), context.apps
    service = context.create(Service, POLICY, *apis, context.require(IdentityAPI).vault)
    guests = GuestAPI(service)
    context.provide(GuestAPI, guests)
    context.database.billed_resources.append(("server", guest.c.server_id, guest.c.project_id))
    context.database.billed_resources.append(("port", guest.c.port_id, guest.c.project_id))
    context.callbacks.subscribe(reject_port_delete, "port", Event.BEFORE_DELETE)
    on_project_deleted(context.database, partial(delete_project_guests, guests))
    async with context.database.write() as db:
        admin_project_id = context.secrets.account.removeprefix("AUTH_")
        for project_id in await _owner_ids(db):
            await reserved.adopt(db, project_id, admin_project_id, service.now_us())
        await lift_quotas(db)
    return service


async def _owner_ids(db: Connection) -> list[str]:
    """Return the projects in which the service has created servers, volumes or backups.

    Before the reserved domain existed, a domain manager could rename the service project. Such a
    project still has data of other domains, although it no longer has the name.
    """
    project_ids: set[str] = set()
    for table in server, volume, backup:
        owners = sa.select(table.c.project_id).where(table.c.user_id == USER_ID)
        project_ids.update(await rows.fetch_values(db, owners.distinct()))
    return sorted(project_ids)


async def lift_quotas(db: Connection) -> None:
    """Remove the service project's default limits. Limits that an operator has set remain."""
    project_id = await reserved.service_project_id(db)
    for api in (ServerAPI, VolumeAPI, PortAPI):
        defaults = await api.quota.get_defaults(db)
        limits = await api.quota.get_limits(db, project_id)
        names = [name for name in api.quota_names if limits[name] == defaults[name] != UNLIMITED]
        await api.quota.set_limits(db, project_id, dict.fromkeys(names, UNLIMITED))


async def reject_port_delete(db: Connection, port_ids: Sequence[str]) -> None:
    """Raise Fault 409 for a guest's port, which the network's owner could otherwise delete."""
    for row in await rows.filter_in(db, guest, "port_id", port_ids):
        text = f"Port {row['port_id']} cannot be deleted directly: it belongs to a managed guest."
        raise in_use("ServicePortInUse", text)


async def delete_project_guests(guests: GuestAPI, db: Connection, project_id: str) -> None:
    """Start deleting the guests that run for a project."""
    for row in await rows.filter_by(db, guest, project_id=project_id):
        await guests.delete(db, row["id"])


async def finish_deletions(service: Service) -> bool:
    """Release the resources of deleted guests, and return True if any guest was being deleted."""
    guests = GuestAPI(service)
    async with service.database.read() as db:
        ids = await rows.fetch_values(db, sa.select(guest.c.id).where(guest.c.is_deleting))
        deleted = await guests.get(db, ids)
    for state in deleted.values():
        if state.task_state == "deleting":
            continue
        try:
            async with service.database.shared_transaction() as db:
                await guests.finish_delete(db, state.id)
        except (RingstackError, Fault) as error:
            log.warning("the deletion of guest %s failed and will be retried: %s", state.id, error)
    return bool(deleted)


async def _finish_deletions_forever(service: Service) -> None:
    while True:
        service.woken.clear()
        try:
            wait_s = DELETING_POLL_S if await finish_deletions(service) else IDLE_POLL_S
        except (RingstackError, sa.exc.OperationalError) as error:
            log.warning("the search for deleted guests failed and will be retried: %s", error)
            wait_s = 5 * DELETING_POLL_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await service.woken.wait()


async def disable_blocker(db: Connection) -> str | None:
    """Return a reason while guests exist, because only this service protects their ports."""
    count = await rows.count(db, guest)
    text = f"{count} managed guests exist: delete the database instances and job runs first"
    return text if count else None


API = ApiDefinition[Service](
    "/managed-guests", POLICY, lambda service: AgentRoutes(service).routes()
)
DEFINITION = ServiceDefinition(
    open_service, [API], SCHEMA, loops=[_finish_deletions_forever], disable_blocker=disable_blocker
)
