"""`…/stacks/NAME/ID/snapshots`: taken, shown, forgotten, and stacks made as they were."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest, ApiResponse
from core.api.route import Route
from core.api.schema import ObjectSchema, nullable, text
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd import abandon_adopt, restore
from stackd.admin_rights import givers, is_closed
from stackd.api import hidden_parameters
from stackd.api.lookup import found
from stackd.api.stacks import (
    ONE,
    change_owner,
    check_not_in_progress,
    check_rights,
    checked,
    plainly,
)
from stackd.api.view import masked
from stackd.cloudformation.template import is_amazon
from stackd.db import snapshots, stacks
from stackd.db.software_configs import time_text
from stackd.engine import rollback
from stackd.fault import StackFault, TemplateFault, invalid
from stackd.resources.server import makes_volumes
from stackd.service import Service

GIVEN = ObjectSchema({"name": nullable(text(0, 255))})
# their properties name no image or backup of their own; the template of the last may be another by then
NOT_KEPT = ("AWS::EC2::", "AWS::AutoScaling::Instance", "AWS::CloudFormation::Stack")


class Snapshots:
    """Operations on snapshots."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""
        top, one = f"{ONE}/snapshots", f"{ONE}/snapshots/{{snapshot_id}}"
        return [
            Route("GET", top, "stacks:list_snapshots", self.index),
            Route("POST", top, "stacks:snapshot", self.create, 200, GIVEN),
            Route("GET", one, "stacks:show_snapshot", self.show),
            Route("DELETE", one, "stacks:delete_snapshot", self.delete, 204),
            Route("POST", f"{one}/restore", "stacks:restore_snapshot", plainly(self.restore), 202),
        ]

    async def _one(self, db: Connection, call: ApiRequest) -> tuple[Row, Row]:
        """A stack and its snapshot. Raises Fault 404."""
        stack, name = await found(db, call), call.variables["snapshot_id"]
        row = await rows.by_id(db, snapshots.TABLE, name)
        if row is None or row["stack_id"] != stack["id"]:
            text_ = f"The Snapshot ({name[:80]}) for Stack ({stack['name']}) could not be found."
            raise StackFault(404, "EntityNotFound", text_)
        return stack, row

    async def index(self, call: ApiRequest) -> dict[str, Any]:
        """All of a stack; what is in one is shown with it alone."""
        async with self._database.read() as db:
            held = await snapshots.of_stack(db, (await found(db, call))["id"])
        return {"snapshots": [shown({**row, "data": None}) for row in held]}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """One."""
        async with self._database.read() as db:
            stack, row = await self._one(db, call)
        if row["data"] and is_closed(row["data"], call.identity, stack["project_id"]):
            told = await self._service.offload(hidden_parameters.handed_over, row["data"])
            row["data"] = await self._service.offload(masked, {"wanted": row["data"]}, told)
        return {"snapshot": shown(row)}

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Begin to take one: images of servers and backups of volumes."""
        check_rights(call)
        async with self._database.write() as db:
            stack = await found(db, call)
            check_not_in_progress(stack)
            await _check_kept(db, stack)
            name = call.body.get("name") or f"snapshot-{stack['name']}"[:255]
            row = await snapshots.begin(db, self._service, stack, name)
            await self._begin(db, stack, stacks.SNAPSHOT)
        return shown(row)

    async def _begin(self, db: Connection, stack: Row, action: str, **columns: Any) -> None:
        columns |= {"action": action, "status": stacks.IN_PROGRESS}
        columns |= {"revision": stack["revision"] + 1, "begun_us": self._service.now_us()}
        columns["reason"] = f"Stack {action} started"
        stack = await stacks.change(db, self._service, stack, **columns)
        await stacks.enqueue(db, self._service, stack)

    async def delete(self, call: ApiRequest) -> None:
        """Forget one, with its images and backups."""
        async with self._database.together() as db:
            stack, row = await self._one(db, call)
            if row["status"] == stacks.IN_PROGRESS:
                raise StackFault(409, "ActionInProgress", "The snapshot is still being taken.")
            if row["id"] == restore.of(stack["former"]).get("id"):
                check_not_in_progress(stack)  # a change may go back to it
            if row["id"] == restore.of(stack["wanted"]).get("id"):
                check_not_in_progress(stack)
                await rollback.restore_replaced(
                    db, stack["id"], lambda new, _: restore.is_unready(new)
                )
                await snapshots.end_restoration(db, stack["id"])
            await snapshots.remove(db, self._service, stack, row)

    async def restore(self, call: ApiRequest) -> ApiResponse:
        """Make the stack what it was."""
        check_rights(call)
        async with self._database.read() as db:
            stack, row = await self._one(db, call)
        if row["status"] != stacks.COMPLETE:
            raise StackFault(400, "RestoreNotPossible", "The snapshot is not complete.")
        admins = givers(call.identity, stack["project_id"], row["data"].get("admins", ()))
        wanted = {name: row["data"][name] for name in abandon_adopt.PARTS}
        wanted |= {name: row["data"].get(name, ()) for name in ("hiders", "secrets")}
        wanted |= {"admins": admins, "region": self._service.region}
        wanted["restoring"] = restore.order(row, self._service.new_id())
        try:
            await self._service.offload(checked, self._service, {**stack, "wanted": wanted})
        except TemplateFault as error:
            raise invalid(error) from None
        async with self._database.write() as db:
            stack, _ = await self._one(db, call)
            check_not_in_progress(stack)
            if stack["action"] == stacks.SUSPEND:  # a server that sleeps is not rebuilt
                text_ = "Restoring a stack when it is suspended is not supported: resume it first."
                raise StackFault(400, "NotSupported", text_)
            await change_owner(self._service, db, call, stack)
            former = {"wanted": wanted, "former": restore.stopped(stack["wanted"])}
            await self._begin(db, stack, stacks.RESTORE, **former)
        return ApiResponse(None)


async def _check_kept(db: Connection, stack: Row) -> None:
    """Raise Fault 501 for what no snapshot brings back."""
    text_ = ""
    if is_amazon(stack["wanted"]["template"]):
        text_ = "Snapshots of stacks in CloudFormation's language are not built"
    for one in await snapshots.all_in(db, stack["id"]):
        if one["kind"].startswith(NOT_KEPT):
            text_ = f"Snapshots of {one['kind']} are not built: {one['name']}"
        if one["kind"] == "OS::Nova::Server" and makes_volumes(one["properties"]):
            text_ = f"Snapshots of volumes that are no resources are not built: {one['name']}"
    if text_:
        raise StackFault(501, "NotSupported", text_)


def shown(row: Row) -> Row:
    """As its users see it. Pure."""
    told = {name: row[name] for name in ("id", "name", "status", "data")}
    told["creation_time"] = time_text(row["created_us"])
    data = {name: one for name, one in (row["data"] or {}).items() if name not in snapshots.GIVEN}
    return {**told, "status_reason": row["reason"], "data": data or None}
