"""Stack lookups and Orchestration API calls on behalf of CloudFormation actions."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.query_protocol import QueryFault, invalid
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.amazon_names import id_in
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.change_set import StackRequest
from ringstack.services.orchestration.tables.stack import StackRow

ORCHESTRATION_PATH = "/orchestration/v1"


async def call_orchestration(
    service: Service, call: ApiRequest, method: str, path: str, body: Any = None
) -> Any:
    """Call the Orchestration API with the caller's rights. Raises QueryFault on error."""
    target = f"{ORCHESTRATION_PATH}/{call.identity.project_id}/{path}"
    status, response = await service.apps.request(call, method, target, body)
    if status < 400:
        return response
    error = (response or {}).get("error", {})
    message, error_type = str(error.get("message", "")), error.get("type")
    if error_type == "StackExists":
        raise QueryFault("AlreadyExistsException", f"Stack [{body['stack_name']}] already exists")
    if status in {401, 403}:
        raise QueryFault("AccessDenied", message, 403)
    if status >= 500 and status != 501:
        raise QueryFault("ServiceUnavailable", message, 503)
    raise invalid(message)


async def find_stack(db: Connection, call: ApiRequest, name: Any) -> StackRow:
    """Find a stack by name, ID or ARN.

    Deleted stacks are found only by ID or ARN.

    Raises:
        QueryFault: The name is missing or no stack matches.
    """
    if not isinstance(name, str) or not name:
        raise invalid("StackName is missing")
    table, stack_id = stacks.TABLE, id_in(name)
    by_name = sa.and_(table.c.name == name, table.c.deleted_us == 0)
    statement = sa.select(table).where(
        table.c.project_id == call.identity.project_id, sa.or_(by_name, table.c.id == stack_id)
    )
    # An ID match takes precedence over a name match.
    row = await rows.fetch_one(db, statement.order_by(table.c.id != stack_id))
    if row is None:
        raise invalid(f"Stack with id {name[:500]} does not exist")
    return row


async def update_stack(
    service: Service, call: ApiRequest, row: StackRow, body: StackRequest
) -> None:
    """Update a stack. As in AWS, a stack in DELETE_FAILED raises QueryFault."""
    if (row["action"], row["status"]) == (stacks.DELETE, stacks.FAILED):
        raise invalid(f"Stack:{row['name']} is in DELETE_FAILED state and can not be updated.")
    await call_orchestration(service, call, "PUT", f"stacks/{row['id']}/{row['id']}", body)
