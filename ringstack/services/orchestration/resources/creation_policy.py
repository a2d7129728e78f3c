"""`CreationPolicy`, which delays the completion of a new resource until it receives signals.

A signal is stored as an event of its stack, so it can arrive before the resource exists. The event
holds the signal's unique ID in place of a physical ID. Reference: AWS CloudFormation User Guide,
"CreationPolicy attribute".
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import sqlalchemy as sa

from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import (
    Property,
    ResourceContext,
    coerce_property,
)
from ringstack.services.orchestration.resources.scaling import AMAZON_GROUP
from ringstack.services.orchestration.resources.update_policy import duration_seconds
from ringstack.services.orchestration.resources.wait_conditions import FAILURE, SUCCESS
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.resource import ResourceRow, blank_resource
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import ResolvedTemplate
from ringstack.services.orchestration.template.resolver import has_unknown

POLICY = "creation_policy"  # Resource data key: the policy with which the resource was created.
WAIT_CONDITION = "AWS::CloudFormation::WaitCondition"
TYPES = (AMAZON_GROUP, "AWS::EC2::Instance", WAIT_CONDITION)
PERCENT = "MinSuccessfulInstancesPercent"
TIMEOUT_S_MAX = 12 * 3600
SIGNALS_MAX = 2000  # Per stack operation.
_SIGNAL = Property(
    "map", parts={"Count": Property("integer", minimum=0, maximum=1000), "Timeout": Property()}
)
_SCHEMA = Property("map", parts={"ResourceSignal": _SIGNAL})
_GROUP_SCHEMA = Property(
    "map",
    parts={
        "ResourceSignal": _SIGNAL,
        "AutoScalingCreationPolicy": Property(
            "map", parts={PERCENT: Property("integer", minimum=0, maximum=100)}
        ),
    },
)


def resolve(resolved: ResolvedTemplate, name: str, type_name: str) -> JsonObject | None:
    """Return a resource's validated policy, or None if it has none or its values are not known.

    Raises:
        TemplateFault: The policy is invalid, or the type does not support one.
    """
    raw, location = resolved.resources[name].creation_policy, f"Resources.{name}.CreationPolicy"
    if not raw:
        return None
    if type_name not in TYPES:
        text = f"CreationPolicy is not supported for {type_name}"
        raise TemplateFault(text, location, kind="NotSupported")
    if not isinstance(value := resolved.value(raw, location), dict):
        return None  # A condition selected `AWS::NoValue`.
    schema = _GROUP_SCHEMA if type_name == AMAZON_GROUP else _SCHEMA
    policy = coerce_property(schema, value, location)
    if has_unknown(policy) or (signal := policy.get("ResourceSignal")) is None:
        return None
    timeout_s = duration_seconds(signal.get("Timeout") or "PT5M")
    if isinstance(timeout_s, str) or not 0 < timeout_s <= TIMEOUT_S_MAX:
        text = "Timeout must be an ISO 8601 duration of at most 12 hours, such as PT15M"
        raise TemplateFault(text, location)
    return {
        "count": _or_default(signal, "Count", 1),
        "percent": _or_default(policy.get("AutoScalingCreationPolicy") or {}, PERCENT, 100),
        "timeout_s": timeout_s,
    }


def _or_default(values: Mapping[str, Any], name: str, default: int) -> int:
    return default if values.get(name) is None else int(values[name])


def is_waiting(row: ResourceRow) -> bool:
    """Return True if a resource is being created and needs signals to complete."""
    is_new = (row["action"], row["status"]) == (stacks.CREATE, stacks.IN_PROGRESS)
    return is_new and POLICY in row["data"]


async def is_satisfied(context: ResourceContext) -> bool:
    """Return True if a resource needs no further signal.

    Raises:
        Refused: Too many signals report failure, or the timeout has expired.
    """
    row = context.row
    if not is_waiting(row):
        return True
    policy = row["data"][POLICY]
    async with context.service.database.read() as db:
        statuses = await _statuses(db, row["stack_id"], row["name"], policy["since_us"])
    failed = [unique_id for unique_id, status in statuses.items() if status == FAILURE]
    count, succeeded = policy["count"], len(statuses) - len(failed)
    needed = (count * policy["percent"] + 50) // 100
    is_late = context.service.now_us() > row["created_us"] + policy["timeout_s"] * 1_000_000
    if count and len(failed) > count - needed:
        received = f"{len(failed)} {FAILURE}"
        reason = _received(FAILURE, failed[0])
    elif len(statuses) >= count or (is_late and succeeded >= needed):
        return True
    elif is_late:
        received = f"{succeeded} {SUCCESS}"
        reason = (
            f"Failed to receive {count - succeeded} resource signal(s) within the specified "
            "duration"
        )
    else:
        return False
    if row["resolved_type"] == AMAZON_GROUP:
        reason = (
            f"Received {received} signal(s) out of {count}.  Unable to satisfy "
            f"{policy['percent']}% {PERCENT} requirement"
        )
    raise Refused("ResourceSignal", reason)


def _received(status: str, unique_id: str) -> str:
    return f"Received {status} signal with UniqueId {unique_id}"


async def _statuses(db: Connection, stack_id: str, name: str, since_us: int) -> dict[str, str]:
    """Return the last status that each unique ID has sent to a resource."""
    events = stacks.EVENTS.c
    statement = sa.select(events.physical_id, events.status).where(
        events.stack_id == stack_id, events.resource_name == name, stacks.is_signal(since_us)
    )
    signals = await rows.fetch_tuples(db, statement.order_by(events.number))
    return {str(unique_id): status for unique_id, status in signals}


async def record_signal(
    db: Connection, service: Service, stack: StackRow, name: str, unique_id: str, status: str
) -> None:
    """Store a signal for the resource `name`, which need not exist yet, and wake the worker.

    Raises:
        Refused: The template has no such resource, the unique ID has already sent a signal, or the
            stack has received too many signals.
    """
    declared = (stack["definition"]["template"].get("Resources") or {}).get(name)
    if declared is None:
        text = f"Resource {name[:255]} does not exist for stack {stack['name']}"
        raise Refused("ValidationError", text)
    previous = (await _statuses(db, stack["id"], name, stack["started_us"])).get(unique_id)
    if previous is not None and (previous, status) != (SUCCESS, FAILURE):
        text = (
            f"Signal with ID {unique_id} for resource {name} already exists.  Signals may only be "
            "updated with a FAILURE status."
        )
        raise Refused("ValidationError", text)
    in_stack = stacks.EVENTS.c.stack_id == stack["id"], stacks.is_signal(stack["started_us"])
    if await rows.count(db, stacks.EVENTS, *in_stack) >= SIGNALS_MAX:
        text = f"A stack operation can receive at most {SIGNALS_MAX} signals"
        raise Refused("LimitExceededException", text)
    event: ResourceRow = {
        **blank_resource(),
        "name": name,
        "type": declared["Type"],
        "physical_id": unique_id,
        "action": stacks.SIGNAL,
        "status": status,
        "reason": _received(status, unique_id),
    }
    await stacks.record_event(db, service, stack, event)
    await stacks.wake_worker(db, service, stack["root_id"])
