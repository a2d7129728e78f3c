"""Base classes for the resources of the queue service, which stores them outside SQL.

`create`, `update` and `remove` only record the intent. The polling methods make the requests, and
they are safe to repeat after a crash at any step.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from core.errors import Refused
from core.sql import rows
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.resources.base import ResourceContext, ResourceType

_TYPE_PREFIXES = ("OS::Zaqar::", "AWS::SQS::", "AWS::SNS::")
_TRANSPORTS = {"signal_transport": "ZAQAR_SIGNAL", "software_config_transport": "ZAQAR_MESSAGE"}
_PROPERTIES = ("NotificationConfiguration", "alarm_queues", "ok_queues", "insufficient_data_queues")


def uses_queues(type_name: str, properties: Mapping[str, Any]) -> bool:
    """Return True if a resource of any type needs the queue service."""
    return (
        type_name.startswith(_TYPE_PREFIXES)
        or any(properties.get(name) == value for name, value in _TRANSPORTS.items())
        or any(isinstance(properties.get(name), list | dict) for name in _PROPERTIES)
    )


async def is_left_by_failed_creation(context: ResourceContext, mark: object) -> bool:
    """Return True if a new resource may delete the queue or topic that has this mark.

    That is the case if the stack created it for a resource that never completed. The engine deletes
    such a resource only after its replacement exists, but both need the same name.
    """
    if context.row["action"] != stacks.CREATE or not isinstance(mark, str):
        return False
    async with context.service.database.read() as db:
        failed = await rows.filter_by(
            db,
            stacks.RESOURCES,
            stack_id=context.stack["id"],
            action=stacks.CREATE,
            status=stacks.FAILED,
        )
    # A resource that failed in this operation keeps its name, or a duplicate would hide the error.
    return any(
        (row["id"], row["physical_id"]) == (mark, context.id)
        and row["revision"] != context.stack["revision"]
        and row["deletion_policy"] != "Retain"
        for row in failed
    )


def unique_name(context: ResourceContext) -> str:
    """Generate a name of at most 62 characters that Zaqar, SQS and SNS all accept."""
    suffix = context.row["id"].replace("-", "")[:12]
    name = f"{context.stack['name'][:24]}-{context.row['name'][:24]}-{suffix}"
    return re.sub(r"[^A-Za-z0-9_-]", "-", name)


def record_dropped(
    context: ResourceContext, kind: str, items_of: Callable[[Mapping[str, Any]], Iterable[str]]
) -> None:
    """Store the items that an update drops under `dropped_KIND` in the resource data.

    `items_of` returns the items of a set of properties. The items of a failed update remain listed.
    """
    key, items = f"dropped_{kind}", set(items_of(context.row["properties"]))
    if context.row["status"] != stacks.COMPLETE:
        items.update(context.data.get(key, ()))
    context.data[key] = sorted(items.difference(items_of(context.properties)))


class QueueResource(ResourceType):
    """Base class for the resource types of the queue service."""

    async def prepare_create(self, context: ResourceContext) -> None:
        """Fail before the resource has a physical ID if the queue service is disabled."""
        context.service.messaging.require_enabled()

    async def check_action_complete(self, context: ResourceContext, action: str) -> bool:
        """Return True. On a check action, raise NotFound if the resource is missing."""
        if action == stacks.CHECK:
            await self.live_properties(context)
        return True


class SubscriptionResource(QueueResource):
    """Base class for subscriptions, whose IDs the queue service assigns.

    A subscription cannot be marked. It belongs to the resource because it did not exist before the
    resource. Until the creation completes, the physical ID is the ID of the resource's row.
    """

    async def find(self, context: ResourceContext) -> str | None:
        """Return the ID of the subscription with the same source and endpoint, or None."""
        raise NotImplementedError

    async def subscribe(self, context: ResourceContext) -> str:
        """Create the subscription in one request, and return its ID."""
        raise NotImplementedError

    async def apply_update(self, context: ResourceContext) -> None:
        """Apply the properties to the existing subscription."""
        raise NotImplementedError

    async def unsubscribe(self, context: ResourceContext, subscription_id: str) -> None:
        """Delete a subscription if it exists."""
        raise NotImplementedError

    async def prepare_create(self, context: ResourceContext) -> None:
        """Raise Refused if the subscription already exists."""
        if subscription_id := await self.find(context):
            raise Refused("Exists", f"subscription {subscription_id} already exists")

    async def create(self, context: ResourceContext) -> str:
        return context.row["id"]

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Create, adopt or update the subscription."""
        if context.id == context.row["id"]:
            context.assigned_id = await self.find(context) or await self.subscribe(context)
        elif context.row["action"] == stacks.ADOPT:
            await self.live_properties(context)
        else:
            await self.apply_update(context)
        return True

    async def remove(self, context: ResourceContext) -> None:
        """Record a rejected creation, so that the subscription of a replacement is not deleted."""
        if (context.row["action"], context.row["status"]) == (stacks.CREATE, stacks.FAILED):
            context.data["never_created"] = True

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Delete the subscription, even if a crash prevented its ID from being recorded."""
        if context.data.get("never_created"):
            return True
        is_recorded = context.id != context.row["id"]
        if subscription_id := context.id if is_recorded else await self.find(context):
            await self.unsubscribe(context, subscription_id)
        return True
