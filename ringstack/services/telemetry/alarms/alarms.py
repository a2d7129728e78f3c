"""Storage and API representation of alarms. Every change is recorded in history."""

from __future__ import annotations

import json
from typing import Final, NamedTuple

import sqlalchemy as sa

from core.api.fault import Fault
from core.auth.service_token import SERVICE
from core.errors import OverQuota
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.quota import Quota
from core.sql.table import Partial
from core.timestamps import format_naive_short
from ringstack.services.telemetry.alarms.action import render_action
from ringstack.services.telemetry.alarms.definition import (
    ACTIONS,
    EVENT,
    MEMBER_HEALTH,
    NON_METRIC_TYPES,
    AlarmDefinition,
)
from ringstack.services.telemetry.alarms.event_types import NEVER_FIRES_PREFIX, unmatchable_reason
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables import alarm as tables
from ringstack.services.telemetry.tables.alarm import AlarmRow, ChangeRow

TABLE, CHANGES = tables.alarm, tables.change
EVALUATION_INTERVAL_US = 60_000_000  # Interval between evaluations of an alarm.
HISTORY_MAX = 1000  # History entries per alarm; the oldest are deleted.
# Total size of an alarm's history details, enforced on each rule change.
HISTORY_CHARS_MAX = 256 << 10
QUOTA = Quota(tables.project_limits, {"alarms": 1000}, {"alarms": TABLE})
CREATION, RULE_CHANGE, TRANSITION = "creation", "rule change", "state transition"
ACTION_FAILED = "action failed"
NOT_EVALUATED, SET_MANUALLY = "Not evaluated yet", "Manually set via API"


class Actor(NamedTuple):
    """Project and user that change an alarm."""

    project_id: str
    user_id: str


SERVICE_ACTOR = Actor(SERVICE.project_id, SERVICE.user_id)


def history_detail(row: AlarmRow) -> JsonObject:
    """Return the alarm attributes that are recorded in its history."""
    columns: Final = ("name", "description", "enabled", "type", "severity", "state", "state_reason")
    return {
        "alarm_id": row["id"],
        **{name: row[name] for name in columns},
        "project_id": row["project_id"],
        "user_id": row["user_id"],
        "repeat_actions": row["repeat_actions"],
        **{name: list(map(render_action, row["actions"][key])) for key, name in ACTIONS.items()},
        "time_constraints": row["time_constraints"],
        "timestamp": format_naive_short(row["changed_us"]),
        "state_timestamp": format_naive_short(row["state_us"]),
        "rule": row["rule"],
    }


def render_alarm(row: AlarmRow) -> JsonObject:
    """Return the API representation of an alarm."""
    body = history_detail(row)
    body[f"{row['type']}_rule"] = body.pop("rule")
    return body | {"evaluate_timestamp": format_naive_short(row["evaluated_us"])}


def render_change(row: ChangeRow) -> JsonObject:
    """Return the API representation of a history entry."""
    columns: Final = ("type", "detail", "project_id", "user_id", "on_behalf_of", "severity")
    return {
        "event_id": row["id"],
        "alarm_id": row["alarm_id"],
        **{name: row[name] for name in columns},
        "timestamp": format_naive_short(row["changed_us"]),
    }


def due_us(row: AlarmRow, now_us: int) -> int | None:
    """Return when to evaluate an alarm that was just created or changed, or None for never.

    An enabled metric alarm is due immediately. An event or load balancer pool alarm is evaluated
    only if it can never fire, in order to record the reason. That evaluation waits one interval,
    because clients expect a new alarm to report "Not evaluated yet".
    """
    if not row["enabled"] or row["type"] not in NON_METRIC_TYPES:
        return now_us if row["enabled"] else None
    return now_us + EVALUATION_INTERVAL_US if never_fires_reason(row) else None


def never_fires_reason(row: AlarmRow) -> str:
    """Return why an event or load balancer pool alarm can never fire, or "" if it can."""
    if row["type"] == MEMBER_HEALTH:
        pool = row["rule"]["pool_id"]
        reason = f"this cloud has no load balancers, so pool {pool} does not exist"
        return NEVER_FIRES_PREFIX + reason
    return unmatchable_reason(row["rule"]) if row["type"] == EVENT else ""


async def record(
    db: Connection, service: Service, row: AlarmRow, kind: str, detail: JsonObject, actor: Actor
) -> None:
    """Append an entry to an alarm's history and trim the oldest entries."""
    of_alarm = CHANGES.c.alarm_id == row["id"]
    newest = await db.execute(sa.select(sa.func.max(CHANGES.c.number)).where(of_alarm))
    number = (newest.scalar() or 0) + 1
    change: ChangeRow = {
        "id": service.new_id(),
        "alarm_id": row["id"],
        "number": number,
        "type": kind,
        "detail": json.dumps(detail),
        "user_id": actor.user_id,
        "project_id": actor.project_id,
        "on_behalf_of": row["project_id"],
        "severity": row["severity"],
        "changed_us": service.now_us(),
    }
    await rows.insert(db, CHANGES, change)
    await rows.delete(db, CHANGES, of_alarm, CHANGES.c.number <= number - HISTORY_MAX)
    if kind == RULE_CHANGE:
        newer = sa.func.sum(sa.func.length(CHANGES.c.detail)).over(order_by=CHANGES.c.number.desc())
        sizes = sa.select(CHANGES.c.number, newer.label("chars")).where(of_alarm).subquery()
        old = sa.select(sizes.c.number).where(sizes.c.chars > HISTORY_CHARS_MAX)
        await rows.delete(db, CHANGES, of_alarm, CHANGES.c.number.in_(old))


async def record_failure(
    db: Connection, service: Service, alarm_id: str, url: str, reason: str
) -> None:
    """Record a failed action in the alarm's history.

    Do nothing if the same URL and reason have already been recorded since the alarm last changed.
    """
    row, detail = await rows.by_id(db, TABLE, alarm_id), {"action": url, "reason": reason}
    of_alarm = CHANGES.c.alarm_id == alarm_id
    last_change = sa.select(sa.func.max(CHANGES.c.number)).where(
        of_alarm, CHANGES.c.type != ACTION_FAILED
    )
    since = CHANGES.c.number > ((await db.execute(last_change)).scalar() or 0)
    same_detail = CHANGES.c.detail == json.dumps(detail)
    if row is not None and not await rows.count(db, CHANGES, of_alarm, since, same_detail):
        await record(db, service, row, ACTION_FAILED, detail, SERVICE_ACTOR)


async def create(
    db: Connection, service: Service, definition: AlarmDefinition, actor: Actor
) -> AlarmRow:
    """Create an alarm, or raise Fault 403 if the project's quota is exhausted."""
    await check_quota(db, definition)
    now_us = service.now_us()
    row: AlarmRow = {
        **definition,
        "id": service.new_id(),
        "state_reason": NOT_EVALUATED,
        "state_us": now_us,
        "changed_us": now_us,
        "evaluated_us": None,
        "due_us": None,
    }
    row["due_us"] = due_us(row, now_us)
    await rows.insert(db, TABLE, row)
    await record(db, service, row, CREATION, history_detail(row), actor)
    return row


async def check_quota(db: Connection, definition: AlarmDefinition) -> None:
    """Raise Fault 403 if another alarm would exceed the project's quota."""
    project_id = definition["project_id"]
    try:
        await QUOTA.check(db, project_id, {"alarms": 1})
    except OverQuota:
        message = f"Alarm quota exceeded for user {definition['user_id']} on project {project_id}"
        raise Fault(403, message) from None


async def replace(
    db: Connection, service: Service, row: AlarmRow, definition: AlarmDefinition, actor: Actor
) -> AlarmRow:
    """Replace an alarm's definition and record the changed attributes in its history."""
    now_us = service.now_us()
    changed: AlarmRow = {**row, **definition, "changed_us": now_us}
    if changed["state"] != row["state"]:
        changed |= {"state_us": now_us, "state_reason": SET_MANUALLY}
    if changed["state_reason"].startswith(NEVER_FIRES_PREFIX):
        changed["state_reason"] = NOT_EVALUATED
    changed["due_us"] = due_us(changed, now_us)
    before, after = history_detail(row), history_detail(changed)
    detail = {
        name: value
        for name, value in after.items()
        if value != before[name] and name not in {"timestamp", "state_timestamp"}
    }
    await rows.update(db, TABLE, row["id"], changed)
    if detail:
        await record(db, service, changed, RULE_CHANGE, detail, actor)
    return changed


async def set_state(
    db: Connection, service: Service, row: AlarmRow, state: str, actor: Actor
) -> None:
    """Set an alarm's state manually. No actions run; only evaluation triggers them."""
    detail: Partial[AlarmRow] = {"state": state, "state_reason": SET_MANUALLY}
    await rows.update(db, TABLE, row["id"], {**detail, "state_us": service.now_us()})
    await record(db, service, row, TRANSITION, dict(detail), actor)


async def remove(db: Connection, alarm_id: str) -> None:
    """Delete an alarm with its history and pending notifications."""
    await rows.delete(db, tables.alarm_job, tables.alarm_job.c.subject_id == alarm_id)
    await rows.delete(db, TABLE, TABLE.c.id == alarm_id)
