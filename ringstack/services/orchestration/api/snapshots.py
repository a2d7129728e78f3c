"""Stack snapshot endpoints: create, show, delete and restore."""

from __future__ import annotations

from typing import Any, TypedDict

from core.api.call import ApiRequest, ApiResponse
from core.api.fields import ShortText
from core.api.route import Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration import restore
from ringstack.services.orchestration.admin_rights import contributing_admins, hides_values_from
from ringstack.services.orchestration.api import hidden_parameters
from ringstack.services.orchestration.api.lookup import find_stack
from ringstack.services.orchestration.api.stack_access import (
    change_owner,
    check_not_in_progress,
    require_unrestricted,
)
from ringstack.services.orchestration.api.stack_routing import STACK_PATH, reject_deep_nesting
from ringstack.services.orchestration.api.stack_validation import validate_stack
from ringstack.services.orchestration.api.view import masked
from ringstack.services.orchestration.cloudformation.template import is_cloudformation
from ringstack.services.orchestration.db import snapshots, stacks
from ringstack.services.orchestration.db.software_configs import time_text
from ringstack.services.orchestration.engine import rollback
from ringstack.services.orchestration.fault import StackFault, TemplateFault, invalid
from ringstack.services.orchestration.resources.nova.server_properties import creates_volumes
from ringstack.services.orchestration.service import Handlers
from ringstack.services.orchestration.tables.documents import StackExport, StoredDefinition
from ringstack.services.orchestration.tables.snapshot import SnapshotListing, SnapshotRow
from ringstack.services.orchestration.tables.stack import StackRow

# Types that snapshots do not support. EC2 and scaling group instances have no property to restore
# from an image or backup. A CloudFormation stack's template URL may change before the restore.
UNSUPPORTED_TYPES = ("AWS::EC2::", "AWS::AutoScaling::Instance", "AWS::CloudFormation::Stack")


class SnapshotBody(TypedDict, total=False):
    """A request to create a snapshot."""

    name: ShortText | None


class Snapshots(Handlers):
    """Operations on stack snapshots."""

    def routes(self) -> list[Route]:
        """Return the snapshot routes."""
        list_path, item_path = f"{STACK_PATH}/snapshots", f"{STACK_PATH}/snapshots/{{snapshot_id}}"
        restore_handler = reject_deep_nesting(self.restore)
        return [
            Route("GET", list_path, "stacks:list_snapshots", self.index),
            Route("POST", list_path, "stacks:snapshot", self.create, 200, SnapshotBody),
            Route("GET", item_path, "stacks:show_snapshot", self.show),
            Route("DELETE", item_path, "stacks:delete_snapshot", self.delete, 204),
            Route("POST", f"{item_path}/restore", "stacks:restore_snapshot", restore_handler, 202),
        ]

    async def _load_from_path(
        self, db: Connection, call: ApiRequest
    ) -> tuple[StackRow, SnapshotRow]:
        """Return the stack and snapshot named in the path. Raises Fault 404."""
        stack, name = await find_stack(db, call), call.variables["snapshot_id"]
        row = await rows.by_id(db, snapshots.TABLE, name)
        if row is None or row["stack_id"] != stack["id"]:
            message = f"The Snapshot ({name[:80]}) for Stack ({stack['name']}) could not be found."
            raise StackFault(404, "EntityNotFound", message)
        return stack, row

    async def index(self, call: ApiRequest) -> dict[str, Any]:
        """List a stack's snapshots without their data."""
        async with self._database.read() as db:
            snapshot_rows = await snapshots.list_for_stack(db, (await find_stack(db, call))["id"])
        return {"snapshots": [render_snapshot(row, {}) for row in snapshot_rows]}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one snapshot with its data."""
        async with self._database.read() as db:
            stack, row = await self._load_from_path(db, call)
        if row["data"] and hides_values_from(row["data"], call.identity, stack["project_id"]):
            member_data = await self._service.offload(
                hidden_parameters.export_for_member, row["data"]
            )
            row["data"] = await self._service.offload(masked, row["data"], member_data)
        return {"snapshot": render_snapshot(row, row["data"])}

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Start a snapshot, which creates server images and volume backups."""
        require_unrestricted(call)
        async with self._database.write() as db:
            stack = await find_stack(db, call)
            check_not_in_progress(stack)
            await _check_snapshot_supported(db, stack)
            name = call.body_as(SnapshotBody).get("name") or f"snapshot-{stack['name']}"[:255]
            row = await snapshots.begin(db, self._service, stack, name)
            await stacks.start_action(db, self._service, stack, stacks.SNAPSHOT, {})
        return render_snapshot(row, row["data"])

    async def delete(self, call: ApiRequest) -> None:
        """Delete a snapshot with its images and backups."""
        async with self._database.shared_transaction() as db:
            stack, row = await self._load_from_path(db, call)
            if row["status"] == stacks.IN_PROGRESS:
                raise StackFault(409, "ActionInProgress", "The snapshot is still in progress.")
            if row["id"] == restore.order_of(stack["previous_definition"]).get("id"):
                check_not_in_progress(stack)  # A rollback may still need this snapshot.
            if row["id"] == restore.order_of(stack["definition"]).get("id"):
                check_not_in_progress(stack)
                await rollback.restore_replaced(
                    db, stack["id"], lambda new, _: restore.is_half_created(new)
                )
                await snapshots.end_restore(db, stack["id"])
            await snapshots.remove(db, self._service, stack, row)

    async def restore(self, call: ApiRequest) -> ApiResponse:
        """Start restoring the stack from a snapshot."""
        require_unrestricted(call)
        async with self._database.read() as db:
            stack, row = await self._load_from_path(db, call)
        if row["status"] != stacks.COMPLETE:
            raise StackFault(400, "RestoreNotPossible", "The snapshot is not complete.")
        admins = contributing_admins(
            call.identity, stack["project_id"], row["data"].get("admins", ())
        )
        definition: StoredDefinition = {
            "template": row["data"]["template"],
            "environment": row["data"]["environment"],
            "files": row["data"]["files"],
            "hiders": row["data"].get("hiders", ()),
            "secrets": row["data"].get("secrets", ()),
            "admins": admins,
            "region": self._service.region,
            "restoring": restore.build_order(row, self._service.new_id()),
        }
        restored: StackRow = {**stack, "definition": definition}
        try:
            await self._service.offload(validate_stack, self._service, restored)
        except TemplateFault as error:
            raise invalid(error) from None
        async with self._database.write() as db:
            stack, _ = await self._load_from_path(db, call)
            check_not_in_progress(stack)
            if stack["action"] == stacks.SUSPEND:  # A suspended server cannot be rebuilt.
                message = (
                    "Restoring a stack when it is suspended is not supported: resume it first."
                )
                raise StackFault(400, "NotSupported", message)
            await change_owner(self._service, db, call, stack)
            previous = restore.without_mark(stack["definition"])
            columns: Partial[StackRow] = {"definition": definition, "previous_definition": previous}
            await stacks.start_action(db, self._service, stack, stacks.RESTORE, columns)
        return ApiResponse(None)


async def _check_snapshot_supported(db: Connection, stack: StackRow) -> None:
    """Raise Fault 501 if the stack has anything that a snapshot cannot restore."""
    message = ""
    if is_cloudformation(stack["definition"]["template"]):
        message = "Snapshots of stacks with CloudFormation templates are not supported"
    for resource in await snapshots.tree_resources(db, stack["id"]):
        if resource["resolved_type"].startswith(UNSUPPORTED_TYPES):
            message = (
                f"Snapshots of {resource['resolved_type']} are not supported: {resource['name']}"
            )
        if resource["resolved_type"] == "OS::Nova::Server" and creates_volumes(
            resource["properties"]
        ):
            message = (
                "Snapshots of volumes that are not stack resources are not supported: "
                f"{resource['name']}"
            )
    if message:
        raise StackFault(501, "NotSupported", message)


def render_snapshot(row: SnapshotListing, data: StackExport) -> JsonObject:
    """Return the API representation of a snapshot. `data` is empty in a listing."""
    public_data = {
        name: value for name, value in data.items() if name not in snapshots.PROVENANCE_FIELDS
    }
    return {
        **{name: row[name] for name in ("id", "name", "status")},
        "data": public_data or None,
        "creation_time": time_text(row["created_us"]),
        "status_reason": row["reason"],
    }
