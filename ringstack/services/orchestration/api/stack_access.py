"""Access rules for stack operations: credentials, stack state, ownership and hidden values."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration.admin_rights import hides_values_from
from ringstack.services.orchestration.api import hidden_parameters, view
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import StackFault
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.documents import StackExport
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import secrets_of
from ringstack.services.orchestration.template.hidden_values import without_secrets

SUPERSEDABLE_ACTIONS = (stacks.CREATE, stacks.UPDATE)


def visible_export(call: ApiRequest, row: StackRow, exported: StackExport) -> JsonObject:
    """Return a stack export, masked if the stack hides values from the caller."""
    if hides_values_from(row["definition"], call.identity, row["project_id"]):
        exported = view.masked(row["definition"], hidden_parameters.export_for_member(exported))
    return dict(exported)


def masked_error(call: ApiRequest, row: StackRow, error: Refused) -> StackFault:
    """Return a 400 error for a stack update, with hidden values masked for the caller."""
    is_hidden = hides_values_from(row["definition"], call.identity, row["project_id"])
    secrets = secrets_of(stacks.load_definition(row["definition"])) if is_hidden else ()
    return StackFault(400, error.code, without_secrets(error.message, secrets))


def check_updatable(row: StackRow) -> bool:
    """Check that a stack can be updated, and return True if that supersedes a running action.

    A new update supersedes a create or update in progress. The result is False for an idle stack.

    Raises:
        Fault: 400 if the stack is suspended, or 409 if another action is in progress.
    """
    supersedes = row["status"] == stacks.IN_PROGRESS and row["action"] in SUPERSEDABLE_ACTIONS
    if not supersedes:
        check_not_in_progress(row)
    if (row["action"], row["status"]) == (stacks.SUSPEND, stacks.COMPLETE):
        message = "Updating a stack when it is suspended is not supported."
        raise StackFault(400, "NotSupported", message)
    return supersedes


def require_unrestricted(call: ApiRequest) -> None:
    """Raise Fault 403 for a trust or a credential with access rules.

    A stack continues with full member rights, which a restricted credential must not grant.
    """
    identity = call.identity
    if identity.access_limited or identity.trust_id:
        message = (
            "This stack operation is not allowed with a trust or with credentials that have "
            "access rules."
        )
        raise StackFault(403, "Forbidden", message)


async def change_owner(service: Service, db: Connection, call: ApiRequest, row: StackRow) -> None:
    """Make the caller the owner of the stack and all of its nested stacks.

    An administrator from another project takes over only if the current owner has no role left in
    the project.
    """
    if owner_columns := await new_owner_columns(service, db, call, row):
        await rows.update_where(
            db, stacks.TABLE, owner_columns, stacks.TABLE.c.root_id == row["root_id"]
        )


async def new_owner_columns(
    service: Service, db: Connection, call: ApiRequest, row: StackRow
) -> Partial[StackRow]:
    """Return the owner columns to set, or an empty dict if the owner stays."""
    project_id = row["project_id"]
    is_same_project = call.identity.project_id == project_id
    if not is_same_project and await service.roles_of(db, project_id, row["user_id"]):
        return {}
    return {"user_id": call.identity.user_id, "user_name": call.identity.user_name}


def check_not_in_progress(row: StackRow) -> None:
    """Raise Fault 409 if an action is in progress, or 404 if the stack is deleted."""
    if row["deleted_us"]:
        raise stacks.not_found(row["id"])
    if row["status"] == stacks.IN_PROGRESS:
        message = f"Stack {row['name']} already has an action ({row['action']}) in progress."
        raise StackFault(409, "ActionInProgress", message)
