"""Tables for alarms, alarm history, alarm quotas and pending alarm jobs."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from core.jobs.queue import job_table
from core.sql.table import Id, Indexed, Name, Text, column, define_table, reference
from meterd.tables.metadata import metadata


class AlarmRow(TypedDict):
    """A row of `meter_alarm`."""

    # `actions` maps each state to a list of URLs. `due_us` is the time of the next evaluation, or
    # null
    # if none is scheduled.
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
    actions: Any
    rule: Any
    time_constraints: Any
    changed_us: int
    evaluated_us: int | None
    due_us: Annotated[int | None, column(index=True)]


alarm = define_table("meter_alarm", metadata, AlarmRow)


class ChangeRow(TypedDict):
    """A row of `meter_alarm_change`."""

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
    """A row of `meter_alarm_quota`."""

    project_id: Id
    alarms_max: int


quota = define_table("meter_alarm_quota", metadata, QuotaRow)

alarm_job = job_table("meter_alarm_job", metadata)
