"""`SignalResource`, the only action that an instance may call with the key of its role."""

from __future__ import annotations

import sqlalchemy as sa

from core.api.app import SIGNER
from core.api.call import ApiRequest
from core.api.query_protocol import QueryFault, invalid
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.ec2.instance_metadata import server_of
from ringstack.services.orchestration.cloudformation import view
from ringstack.services.orchestration.cloudformation.backend import find_stack
from ringstack.services.orchestration.cloudformation.params import Params
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.resources import creation_policy
from ringstack.services.orchestration.service import Service

ACTION = "SignalResource"
# cfn-signal sends `ContentType`, and reads only the status of a successful response.
PARAMETERS = {"StackName", "LogicalResourceId", "UniqueId", "Status", "ContentType"}
UNIQUE_ID_CHARS_MAX = 64


def is_role_session(call: ApiRequest) -> bool:
    """Return True if the request was signed with the temporary key of an IAM role."""
    signer = call.request.context.get(SIGNER)
    return signer is not None and bool(signer.role)


def access_denied(action: str) -> QueryFault:
    """Return the error for a role session that may not call an action."""
    text = (
        f"The role is not authorized to perform: cloudformation:{action}. An instance may only "
        "signal the stack to which it belongs."
    )
    return QueryFault("AccessDenied", text, 403)


async def _contains_caller(db: Connection, call: ApiRequest, stack_id: str) -> bool:
    """Return True if the caller is an instance of a stack or of its nested stacks."""
    server_id, columns = server_of(call.request.context[SIGNER]), stacks.RESOURCES.c
    statement = sa.select(columns.physical_id).where(columns.stack_id.in_(stacks.tree(stack_id)))
    return bool(server_id) and server_id in await rows.fetch_values(db, statement)


async def signal_resource(service: Service, call: ApiRequest, params: Params) -> None:
    """Handle SignalResource."""
    name, unique_id, status = (
        params.get(key) or "" for key in ("LogicalResourceId", "UniqueId", "Status")
    )
    if status not in stacks.SIGNAL_STATUSES:
        raise invalid("Status must be SUCCESS or FAILURE")
    if not 0 < len(unique_id) <= UNIQUE_ID_CHARS_MAX or not unique_id.isprintable():
        raise invalid(f"UniqueId must have 1 to {UNIQUE_ID_CHARS_MAX} printable characters")
    async with service.database.write() as db:
        try:
            stack = await find_stack(db, call, params.get("StackName"))
        except QueryFault:
            if is_role_session(call):  # A role may not learn which stacks exist.
                raise access_denied(ACTION) from None
            raise
        if is_role_session(call) and not await _contains_caller(db, call, stack["id"]):
            raise access_denied(ACTION)
        if stack["status"] != stacks.IN_PROGRESS or stack["action"] == stacks.DELETE:
            state = view.status_of(stack, has_previous=bool(stack["previous_definition"]))
            arn = view.arn_of(stack, service.region)
            raise invalid(f"Stack {arn} is in {state} state and cannot be signaled")
        try:
            await creation_policy.record_signal(db, service, stack, name, unique_id, status)
        except Refused as error:
            raise QueryFault(error.code, error.message) from None
