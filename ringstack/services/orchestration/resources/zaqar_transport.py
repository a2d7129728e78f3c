"""The transports `ZAQAR_SIGNAL` and `ZAQAR_MESSAGE`, which connect a resource to its guest.

Such a resource has one stack user (`authd.stack_users`) and one queue, which only that user may
use. The ID of both derives from the resource's row, because adoption lets a member supply any
resource data. The password is the resource's `secret`, which readers cannot see.
"""

from __future__ import annotations

import contextlib
import uuid

from authd.stack_users import companion_project_id
from core.auth.issuer import Issuer
from core.errors import NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.containers import Owner
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.messaging import queue_path
from ringstack.services.orchestration.resources.base import ResourceContext, ResourceType
from ringstack.services.orchestration.service import Service

ZAQAR_SIGNAL, ZAQAR_MESSAGE = "ZAQAR_SIGNAL", "ZAQAR_MESSAGE"
BATCH_SIZE = 20  # Signals received per poll.


def stack_user(context: ResourceContext) -> Owner:
    """Return the resource's user, whose ID is also the name of its queue."""
    project_id = companion_project_id(context.stack["project_id"])
    return {"project_id": project_id, "user_id": uuid.UUID(context.row["id"]).hex}


async def stack_owner_of(service: Service, db: Connection, user_id: str) -> Issuer | None:
    """Return the owner of a stack user's stack, or None without a resource or an active owner."""
    try:
        row = await rows.by_id(db, stacks.RESOURCES, str(uuid.UUID(user_id)))
    except ValueError:  # An administrator has added another user to the stack users' domain.
        return None
    if row is None:
        return None
    stack = await stacks.get(db, row["stack_id"])
    owner = stack["project_id"], stack["user_id"]
    return Issuer(*owner) if await service.is_owner_active(db, *owner) else None


def credentials(context: ResourceContext) -> dict[str, str]:
    """Return the settings with which a guest logs in and finds the resource's queue."""
    user = stack_user(context)
    return {
        "auth_url": context.service.messaging.identity_url,
        "user_id": user["user_id"],
        "username": user["user_id"],
        "password": context.data["secret"],
        "project_id": user["project_id"],
        "queue_id": user["user_id"],
        "region_name": context.service.region,
    }


async def open_transport(context: ResourceContext) -> None:
    """Create the resource's queue and user unless they exist. Raises Refused or Unavailable."""
    service, user, project_id = context.service, stack_user(context), context.stack["project_id"]
    service.messaging.require_enabled()
    user_ids = await service.messaging.users.user_ids(project_id)
    if user["user_id"] not in user_ids:
        await _delete_orphans(service, user["project_id"], user_ids)
        await service.messaging.users.create(project_id, user["user_id"], context.data["secret"])
    await service.messaging.zaqar(user, "PUT", queue_path(user["user_id"]), {})


async def close_transport(context: ResourceContext) -> None:
    """Delete the resource's queue and user if they exist."""
    user = stack_user(context)
    if user["user_id"] in await context.service.messaging.users.user_ids(
        context.stack["project_id"]
    ):
        await _delete(context.service, user)


async def _delete(service: Service, user: Owner) -> None:
    with contextlib.suppress(NotFound):
        await service.messaging.zaqar(user, "DELETE", queue_path(user["user_id"]))
    await service.messaging.users.delete(user["user_id"])


async def _delete_orphans(service: Service, companion_id: str, user_ids: list[str]) -> None:
    """Delete the users and queues of resources that were abandoned or retained."""
    user_by_row = {str(uuid.UUID(user_id)): user_id for user_id in user_ids}
    async with service.database.read() as db:
        for row in await rows.filter_in(db, stacks.RESOURCES, "id", list(user_by_row)):
            del user_by_row[row["id"]]
    for user_id in user_by_row.values():
        await _delete(service, {"project_id": companion_id, "user_id": user_id})


async def receive_signals(context: ResourceContext, resource_type: ResourceType) -> None:
    """Apply the messages in the resource's queue as signals, and then delete them.

    The resource data names the last applied message, so that a crash cannot apply it twice.
    """
    service, user = context.service, stack_user(context)
    path = f"{queue_path(user['user_id'])}/messages"
    listing = await service.messaging.zaqar(user, "GET", f"{path}?echo=true&limit={BATCH_SIZE}")
    for message in listing["messages"]:
        await _apply(context, resource_type, message["id"], message["body"])
        await service.messaging.zaqar(user, "DELETE", f"{path}/{message['id']}")


async def _apply(
    context: ResourceContext, resource_type: ResourceType, message_id: str, payload: object
) -> None:
    service, stack = context.service, context.stack
    signal = payload if isinstance(payload, dict) else {}
    try:
        if payload is not None and payload is not signal:
            raise Refused("BadSignal", "the signal is not an object")
        reason, is_valid = resource_type.handle_signal(context.data, signal)[1], True
    except Refused as error:
        reason, is_valid = f"Signal rejected: {error.message}", False
    reason = await service.offload(stacks.without_hidden, stack, reason)
    async with service.database.shared_transaction() as db:
        row = await rows.by_id(db, stacks.RESOURCES, context.row["id"])
        if row is None or row["data"].get("last_message") == message_id:
            return
        data = resource_type.handle_signal(row["data"], signal)[0] if is_valid else row["data"]
        row["data"] = context.data = {**data, "last_message": message_id}
        await rows.update(db, stacks.RESOURCES, row["id"], {"data": row["data"]})
        if is_valid:
            await resource_type.apply_signal(
                db, ResourceContext(service, stack, row, row["properties"])
            )
        status = stacks.COMPLETE if is_valid else stacks.FAILED
        await stacks.record_event(
            db, service, stack, {**row, "action": "SIGNAL", "status": status, "reason": reason}
        )
