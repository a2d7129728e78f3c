"""Auto-scaling groups and scaling policies.

A policy resizes its group each time its signal URL is called. A size set by a policy survives
template changes, within the group's bounds.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration import abandon_adopt, restore
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.nested import GROUP_SIZE_MAX, ResourceGroup
from ringstack.services.orchestration.resources.update_policy import BATCH_SCHEMA, ROLLING
from ringstack.services.orchestration.resources.wait_conditions import Handle
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.resolver import UNKNOWN

AMAZON_GROUP = "AWS::AutoScaling::AutoScalingGroup"
CHANGE, EXACT, PERCENT = "change_in_capacity", "exact_capacity", "percent_change_in_capacity"
# Keys in the data of a group of instances: the definition of new members, and by member name the
# definitions that predate a change of the launch configuration.
MEMBER_DEFINITION, PINNED = "member_definition", "pinned"


class AutoScalingGroup(ResourceGroup):
    """OS::Heat::AutoScalingGroup."""

    properties: ClassVar = {
        "resource": Property("map", required=True, change=IN_PLACE),
        "min_size": Property("integer", required=True, change=IN_PLACE),
        "max_size": Property("integer", required=True, change=IN_PLACE),
        "desired_capacity": Property("integer", change=IN_PLACE),
        "cooldown": Property("integer", default=0, change=IN_PLACE),
        "rolling_updates": BATCH_SCHEMA,
    }
    attributes: ClassVar = {
        "current_size": "",
        "outputs_list": "the values of an attribute for all members",
        "outputs": "the values of an attribute for all members, by member name",
        "refs": "the reference IDs of the members",
        "refs_map": "the reference IDs of the members, by member name",
    }

    def validate_properties(self, properties: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including the consistency of the size bounds."""
        validated = super().validate_properties(properties, location)
        minimum, maximum = validated["min_size"], validated["max_size"]
        if UNKNOWN in (minimum, maximum, validated["desired_capacity"]):
            return validated
        if not 0 <= minimum <= maximum <= GROUP_SIZE_MAX:
            raise TemplateFault(
                "MinSize can not be greater than MaxSize, and MaxSize can not be greater than "
                f"{GROUP_SIZE_MAX}",
                location,
            )
        desired_capacity = validated["desired_capacity"]
        if desired_capacity is not None and not minimum <= desired_capacity <= maximum:
            raise TemplateFault("DesiredCapacity must be between MinSize and MaxSize", location)
        return validated

    def size(self, context: ResourceContext) -> int:
        """Return the target number of members, clamped to the group's bounds."""
        properties = context.properties
        desired_size = context.data.get("size", properties["desired_capacity"])
        return int(max(properties["min_size"], min(properties["max_size"], desired_size or 0)))

    def update_policy(self, context: ResourceContext) -> Mapping[str, Any]:
        """Return the update policy, giving priority to the `rolling_updates` property."""
        rolling_updates = context.properties.get("rolling_updates")
        return (
            super().update_policy(context)
            if rolling_updates is None
            else {ROLLING: rolling_updates}
        )

    def member_spec(self, context: ResourceContext) -> tuple[int, Mapping[str, Any], str, set[str]]:
        """Return the member count, definition, index placeholder and removed names (always none).

        When the group shrinks, its newest members are removed first.
        """
        definition = context.data.get(MEMBER_DEFINITION) or context.properties["resource"]
        return self.size(context), definition, "%index%", set()

    def member_definitions(self, context: ResourceContext) -> dict[str, Any]:
        """Return the member definitions by name.

        A member listed under `PINNED` in the resource data uses the definition stored there.
        """
        pinned = context.data.get(PINNED, {})
        members = super().member_definitions(context)
        return {name: pinned.get(name, definition) for name, definition in members.items()}

    async def plan_nested_update(self, context: ResourceContext) -> None:
        """Store in the resource data which members the group will have after the update.

        If the last resize failed, the target size reverts to the size before that resize.
        """
        before = context.data.pop("before", None)
        if context.row["status"] == stacks.FAILED and before is not None:
            context.data["size"] = before
        if pinned := context.data.get(PINNED):
            names = {row["name"] for row in await self.member_rows(context)}
            context.data[PINNED] = {name: pinned[name] for name in pinned.keys() & names}
        await super().plan_nested_update(context)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the group's attributes, including `current_size`."""
        attributes = await super().get_attributes(context)
        return {**attributes, "current_size": len(attributes["refs"])}


class ScalingPolicy(Handle):
    """OS::Heat::ScalingPolicy."""

    properties: ClassVar = {
        "auto_scaling_group_id": Property(required=True, change=REPLACE),
        "adjustment_type": Property(
            required=True, allowed=(CHANGE, EXACT, PERCENT), change=IN_PLACE
        ),
        "scaling_adjustment": Property("number", required=True, change=IN_PLACE),
        "min_adjustment_step": Property("integer", minimum=0, change=IN_PLACE),
        "cooldown": Property("number", default=0, change=IN_PLACE),
    }
    attributes: ClassVar = {
        "alarm_url": "the URL that triggers the policy",
        "signal_url": "an alias of `alarm_url`",
    }

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the signal URL as both `alarm_url` and `signal_url`."""
        return dict.fromkeys(("alarm_url", "signal_url"), self.url(context))

    def handle_signal(self, data: JsonObject, payload: Mapping[str, Any]) -> tuple[JsonObject, str]:
        """Accept any signal, except one that reports a state other than `alarm`."""
        state = str(payload.get("current") or payload.get("state") or "alarm").lower()
        if state != "alarm":
            raise Refused("NoAction", f"an alarm in state {state[:40]} does not trigger scaling")
        return data, "alarm state changed"

    async def apply_signal(self, db: Connection, context: ResourceContext) -> None:
        """Resize the group, unless it is in its cooldown period."""
        row, stack = await _load_group(db, context)
        service, properties = context.service, context.properties
        since_s = (service.now_us() - row["data"].get("scaled_us", 0)) / 1e6
        if since_s < max(properties["cooldown"] or 0, row["properties"]["cooldown"] or 0):
            return
        group = ResourceContext(service, stack, row, row["properties"])
        size_before_failure = group.data.pop("before", None)
        if row["status"] == stacks.FAILED and size_before_failure is not None:
            group.data["size"] = size_before_failure
        before = GROUP.size(group)
        group.data["size"] = after = adjusted_size(before, properties)
        after = group.data["size"] = GROUP.size(group)
        if after == before:
            return
        group.data["scaled_us"] = service.now_us()
        await GROUP.update(group, {})
        group.data["before"] = before
        updating: Partial[ResourceRow] = {"action": stacks.UPDATE, "status": stacks.IN_PROGRESS}
        columns = updating | {"data": group.data}
        await rows.update(db, stacks.RESOURCES, row["id"], columns)
        await stacks.record_event(
            db, service, stack, {**row, **columns, "reason": f"{before} -> {after}"}
        )
        while True:  # Mark every enclosing stack as updating too.
            changes: Partial[StackRow] = {"action": stacks.UPDATE, "status": stacks.IN_PROGRESS}
            changes |= {"reason": f"Scaling group {row['name']}", "started_us": service.now_us()}
            # On failure, roll back to this definition, not an older one.
            changes["previous_definition"] = stack["definition"]
            await stacks.update_stack(db, service, stack, **changes)
            if stack["owner_id"] is None:
                break
            nested_id, stack = stack["id"], await stacks.get(db, stack["owner_id"])
            _check_scalable(stack)
            resource_rows = await stacks.list_resources(db, stack["id"])
            for resource_row in resource_rows:
                if resource_row["physical_id"] == nested_id:
                    await rows.update(db, stacks.RESOURCES, resource_row["id"], updating)
        await stacks.enqueue(db, service, stack)


async def _load_group(db: Connection, context: ResourceContext) -> tuple[ResourceRow, StackRow]:
    """Return the rows of the group that a scaling policy resizes and of the stack containing it.

    Raises:
        NotFound: The project has no such group.
        Refused: The stack's state does not allow scaling.
    """
    name = context.properties["auto_scaling_group_id"]
    matches = [
        row
        for row in await rows.filter_in(db, stacks.RESOURCES, "physical_id", [name], "created_us")
        if row["resolved_type"] in {"OS::Heat::AutoScalingGroup", AMAZON_GROUP}
        and not row["replaced"]
    ]
    stack = await stacks.get(db, matches[0]["stack_id"]) if matches else None
    if stack is None or stack["project_id"] != context.stack["project_id"]:
        raise NotFound("NotFound", f"there is no scaling group {name[:80]}")
    _check_scalable(stack)
    return matches[0], stack


def _check_scalable(stack: StackRow) -> None:
    """Raise Refused if the stack's state does not allow scaling.

    This covers stacks that are being changed, deleted, suspended or partly restored, so that an
    alarm cannot revive them.
    """
    if stack["status"] == stacks.IN_PROGRESS:
        raise Refused("ActionInProgress", f"Stack {stack['name']} has an action in progress")
    is_half_restored = restore.order_of(stack["definition"]).get("mark")
    if stack["action"] in {stacks.DELETE, stacks.SUSPEND} or is_half_restored:
        raise Refused(
            "NoAction", f"Stack {stack['name']} is in status {stack['action']}_{stack['status']}"
        )
    if _has_unfinished_update(stack):  # Scaling would resume the update, including its deletions.
        text = (
            f"Cannot scale a group of stack {stack['name']}: its last update failed or was "
            "cancelled. Update the stack first."
        )
        raise Refused("NoAction", text)


def _has_unfinished_update(stack: StackRow) -> bool:
    is_failed = (stack["action"], stack["status"]) == (stacks.UPDATE, stacks.FAILED)
    if not is_failed or stack["owner_id"] is not None or stack["previous_definition"] is None:
        return False
    return any(
        stack["previous_definition"][part] != stack["definition"][part]
        for part in abandon_adopt.DEFINITION_FIELDS
    )


def adjusted_size(size: int, policy: Mapping[str, Any]) -> int:
    """Return the size of a group after applying a scaling policy. Pure."""
    step = policy["scaling_adjustment"]
    if policy["adjustment_type"] == EXACT:
        return int(step)
    if policy["adjustment_type"] == CHANGE:
        return size + int(step)
    delta = size * step / 100
    rounded = math.copysign(math.floor(abs(delta)) if abs(delta) >= 1 else 1, step)
    minimum = policy["min_adjustment_step"]
    if minimum and abs(rounded) < minimum:
        rounded = math.copysign(minimum, step)
    return size + int(rounded)


GROUP = AutoScalingGroup()
RESOURCE_TYPES: dict[str, ResourceType] = {
    "OS::Heat::AutoScalingGroup": GROUP,
    "OS::Heat::ScalingPolicy": ScalingPolicy(),
}
