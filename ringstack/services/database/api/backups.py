"""The routes for backups."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.service.base import Component
from core.sql.database import Connection
from core.sql.rows import Condition
from ringstack.services.database.api.bodies import NewBackup
from ringstack.services.database.api.common import authorized, in_project, list_rows, missing
from ringstack.services.database.api.offerings import find_engine
from ringstack.services.database.api.views import backup_view
from ringstack.services.database.lifecycle import operations
from ringstack.services.database.service import Service
from ringstack.services.database.tables import BackupRow, backup, instance


class Backups(Component[Service]):
    """Backups. A backup that is being deleted is already invisible."""

    def routes(self) -> list[Route]:
        """Return the routes."""
        body = wrapped("backup", NewBackup)
        return [
            Route("GET", "/backups", "backup:index", self._index),
            Route("POST", "/backups", "backup:create", self._create, 202, body),
            Route("GET", "/backups/{id}", "backup:show", self._show),
            Route("DELETE", "/backups/{id}", "backup:delete", self._delete, 202),
            Route("GET", "/instances/{id}/backups", "instance:backups", self._of_instance),
        ]

    async def _index(self, call: ApiRequest) -> JsonObject:
        call.allow()
        conditions, project_id = [], call.query.get("project_id") or call.identity.project_id
        all_projects = call.query.flag("all_projects")
        if all_projects or project_id != call.identity.project_id:
            call.allow("backup:index:all_projects")
        if not all_projects or call.query.get("project_id"):
            conditions.append(backup.c.project_id == project_id)
        if instance_id := call.query.get("instance_id"):
            conditions.append(backup.c.instance_id == instance_id)
        if datastore := call.query.get("datastore"):
            conditions.append(backup.c.engine == find_engine(datastore, 404))
        async with self._database.read() as db:
            return await _list(db, call, *conditions)

    async def _of_instance(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await authorized(db, call, instance)
            return await _list(db, call, backup.c.instance_id == row["id"])

    async def _create(self, call: ApiRequest) -> JsonObject:
        body = call.body_as(NewBackup)
        async with self._database.shared_transaction() as db:
            row = await authorized(db, call, instance, body["instance"])
            if parent_id := body.get("parent_id") or "":
                await in_project(db, backup, parent_id, row["project_id"])
            created = await operations.create_backup(
                db,
                self._service,
                row,
                body["name"],
                description=body.get("description") or "",
                incremental=body.get("incremental", False),
                parent_id=parent_id,
                storage_driver=body.get("storage_driver") or "swift",
            )
        return {"backup": backup_view(created)}

    async def _show(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            return {"backup": backup_view(await _existing(db, call))}

    async def _delete(self, call: ApiRequest) -> None:
        async with self._database.shared_transaction() as db:
            await operations.delete_backup(db, self._service, await _existing(db, call))


async def _existing(db: Connection, call: ApiRequest) -> BackupRow:
    row = await authorized(db, call, backup)
    if row["status"] == "DELETING":
        raise missing(row["id"])
    return row


async def _list(db: Connection, call: ApiRequest, *conditions: Condition) -> JsonObject:
    async def view(backups: list[BackupRow]) -> list[JsonObject]:
        return [backup_view(row) for row in backups]

    exists = backup.c.status != "DELETING"
    return await list_rows(db, call, "backups", backup, exists, *conditions, view=view)
