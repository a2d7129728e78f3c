"""The quota routes of the queue service, and the cleanup after a project is deleted."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import dataclass, field
from typing import TypedDict

import msgspec
import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import QuotaLimit
from core.api.route import Route
from core.api.validation import closed
from core.auth.policy import Policy, PolicyFile, Rule
from core.env import Env
from core.errors import NotFound, RingstackError, Unavailable
from core.json_types import JsonObject
from core.rpc import queue_wire
from core.rpc.queue_client import NotSent, QueueClient
from core.service.quota_routes import authorized_project_id
from core.settings.queue import QueueSettings
from core.sql import rows
from core.sql.database import Connection, Database, after_commit
from ringstack.services.queues.control_plane.tables import deleted_project
from store.contract import Store

log = logging.getLogger("ringstack.queue")

QUOTAS_PATH = "/v2/quotas"
RESOURCES = ("queues", "topics", "subscriptions", "messages", "message_bytes")
CLEANUP_RETRY_S = 30.0
CLEANUP_INTERVAL_S = 600.0  # For deletions that the API process of another node left unfinished.
ADMIN = "rule:context_is_admin"
RULES = (
    Rule("context_is_admin", "role:admin"),
    Rule("quotas:get", f"{ADMIN} or (role:reader and project_id:%(project_id)s)", ("project",)),
    Rule("quotas:update", ADMIN, ("project",)),
)
POLICY = PolicyFile("messaging.yaml", RULES)


@closed
class QuotaBody(TypedDict):
    """A request that changes some limits of a project."""

    quotas: dict[str, QuotaLimit]


@dataclass
class Messaging:
    """The state of the service. The simulator has neither a queue daemon nor a store."""

    env: Env
    database: Database
    policy: Policy
    settings: QueueSettings
    client: QueueClient | None
    store: Store | None
    _has_work: asyncio.Event = field(default_factory=asyncio.Event)

    def routes(self) -> list[Route]:
        """Return the quota routes. As in Nova, the project need not exist."""
        path = QUOTAS_PATH + "/{project_id}"
        return [
            Route("GET", path, "quotas:get", self.show_quotas),
            Route("PUT", path, "quotas:update", self.update_quotas, 200, QuotaBody),
            Route("DELETE", path, "quotas:update", self.reset_quotas, 204),
        ]

    async def show_quotas(self, call: ApiRequest) -> JsonObject:
        """Return `{"quotas": {resource: {"limit": N, "in_use": N}}}`."""
        project_id = authorized_project_id(call)
        if await self._has_log(project_id):
            return await self._call("GET", project_id)
        limits = {name: getattr(self.settings, name) for name in RESOURCES}
        return {"quotas": {name: {"limit": limit, "in_use": 0} for name, limit in limits.items()}}

    async def update_quotas(self, call: ApiRequest) -> JsonObject:
        """Change the given limits, or raise Fault 400 for an unknown resource."""
        project_id, limits = authorized_project_id(call), call.body_as(QuotaBody)["quotas"]
        if unknown := limits.keys() - RESOURCES:
            names = ", ".join(RESOURCES)
            raise bad_request(f"Unknown quota '{min(unknown)[:80]}'. Use one of: {names}.")
        return await self._call("PUT", project_id, limits)

    async def reset_quotas(self, call: ApiRequest) -> None:
        """Reset a project's limits to the defaults."""
        project_id = authorized_project_id(call)
        if await self._has_log(project_id):
            await self._call("PUT", project_id, dict.fromkeys(RESOURCES))

    async def on_project_deleted(self, db: Connection, project_id: str) -> None:
        """Record that a project's queues and topics must be deleted.

        Only this record causes a deletion. A project that is merely missing from the database, as
        after the restore of an older backup, keeps its queues.
        """
        if await rows.by_id(db, deleted_project, project_id) is None:
            await rows.insert(db, deleted_project, {"id": project_id})
        after_commit(db, "queues of deleted projects", self._has_work.set)

    async def clean_up_forever(self) -> None:
        """Run `clean_up` at the start, after each project deletion and periodically."""
        while True:
            self._has_work.clear()
            try:
                is_done = await self.clean_up()
            except (RingstackError, sa.exc.SQLAlchemyError) as error:
                log.warning("could not access the list of deleted projects: %s", error)
                is_done = False
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CLEANUP_INTERVAL_S if is_done else CLEANUP_RETRY_S):
                    await self._has_work.wait()

    async def clean_up(self) -> bool:
        """Delete the queues and topics of deleted projects, and return True if none remain."""
        async with self.database.read() as db:
            project_ids = await rows.fetch_values(db, sa.select(deleted_project.c.id))
        is_done = True
        for project_id in project_ids:
            try:
                if await self._has_log(project_id):
                    await self._call("DELETE", project_id)
            except RingstackError as error:
                log.warning("could not delete the queues of project %s: %s", project_id, error)
                is_done = False
            else:
                async with self.database.write() as db:
                    await rows.delete(db, deleted_project, deleted_project.c.id == project_id)
        return is_done

    async def _has_log(self, project_id: str) -> bool:
        """Return True if a project has used the service. This does not start the daemon."""
        if self.store is None:
            return False
        try:
            await self.store.get_container(queue_wire.ACCOUNT, project_id)
        except NotFound:
            return False
        return True

    async def _call(self, method: str, project_id: str, body: object = None) -> JsonObject:
        if self.client is None:
            raise NotSent
        reply = await self.client.call(f"/usage/{project_id}", body, method=method)
        document = msgspec.json.decode(reply.body)
        if reply.status != 200:
            raise Unavailable(document["code"], document["message"])
        return {"quotas": document["quotas"]}
