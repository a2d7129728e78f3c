"""Tables for alarms, alarm history, alarm quotas and pending alarm jobs."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from core.jobs import queue
from core.json_types import JsonObject
from core.sql.quota import LimitTable
from core.sql.table import Id, Indexed, Name, Text, column, define_table, reference
from ringstack.services.telemetry.tables.metadata import metadata


class EventCondition(TypedDict):
    """A comparison of an event's field or trait with a value."""

    field: str
    op: str
    value: str
    type: str  # The type to convert `value` to, or "" to follow the event's value.


_Junction = TypedDict("_Junction", {"and": "list[AlarmRule]", "or": "list[AlarmRule]"}, total=False)


class AlarmRule(_Junction, total=False):
    """The rule of an alarm, or a part of a composite rule.

    The alarm type determines the keys: see `telemetry.alarms.definition`.
    """

    type: str  # Stored only for the threshold rules within a composite rule.
    comparison_operator: str
    threshold: float
    aggregation_method: str
    evaluation_periods: int
    granularity: int  # In seconds.
    metric: str
    metrics: list[str]
    resource_id: str
    resource_type: str
    query: str | list[EventCondition]  # A list in an event rule, otherwise JSON text or PromQL.
    event_type: str
    pool_id: str
    stack_id: str
    autoscaling_group_id: str


class TimeConstraint(TypedDict):
    """A recurring window in which an alarm is evaluated."""

    name: str
    description: str
    start: str  # A cron expression.
    duration: int  # In seconds.
    timezone: str  # "" means UTC.


class AlarmRow(TypedDict):
    """An alarm with its definition, state and evaluation schedule."""

    id: Id
    project_id: Indexed
    user_id: str
    name: Name
    description: Text
    type: str
    enabled: bool
    severity: str
    state: str
    state_reason: Text
    state_us: int
    repeat_actions: bool
    actions: dict[str, list[str]]  # URLs by state.
    rule: AlarmRule
    time_constraints: list[TimeConstraint]
    changed_us: int
    evaluated_us: int | None
    due_us: Annotated[int | None, column(index=True)]  # The next evaluation, if scheduled.


alarm = define_table("meter_alarm", metadata, AlarmRow)


class ChangeRow(TypedDict):
    """An entry in an alarm's history."""

    id: Id
    alarm_id: Annotated[str, reference("meter_alarm.id")]
    number: int
    type: str
    detail: Text
    user_id: str
    project_id: str
    on_behalf_of: Indexed
    severity: str
    changed_us: int


change = define_table(
    "meter_alarm_change",
    metadata,
    ChangeRow,
    sa.Index("ix_meter_alarm_change_alarm_id_number", "alarm_id", "number"),
)


class QuotaRow(TypedDict):
    """A project's limit on alarms, which overrides the default."""

    project_id: Id
    alarms_max: int


quota = define_table("meter_alarm_quota", metadata, QuotaRow)
project_limits = LimitTable(quota.c.project_id, None, quota.c.alarms_max)


class Event(TypedDict):
    """An event in Ceilometer's format."""

    message_id: str
    event_type: str
    traits: list[list[Any]]  # Each trait is `[name, type code, value]`.
    generated: str | None


class JobParameters(TypedDict, total=False):
    """The parameters of alarm jobs. Each comment names the job kinds that have the key."""

    event: Event  # alarm.event
    after: str  # alarm.event: the ID of the last alarm that was compared with the event.
    urls: list[str]  # alarm.notify: the URLs that have yet to be notified.
    told: JsonObject  # alarm.notify: the body of the notification.


JobRow = queue.JobRow[JobParameters]
alarm_job = queue.job_table("meter_alarm_job", metadata, JobParameters)
