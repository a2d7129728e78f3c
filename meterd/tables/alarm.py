"""Tables for alarms, alarm history, alarm quotas and pending alarm jobs."""

from __future__ import annotations

import sqlalchemy as sa

from core.jobs.queue import job_table
from core.sql.columns import (
    NAME_CHARS,
    flag_column,
    id_column,
    number_column,
    object_column,
    reference,
    text_column,
    time_column,
)
from meterd.tables.metadata import metadata

# `actions` maps each state to a list of URLs. `due_us` is the time of the next evaluation, or null
# if none is scheduled.
alarm = sa.Table(
    "meter_alarm",
    metadata,
    id_column(),
    text_column("project_id", index=True),
    text_column("user_id"),
    text_column("name", NAME_CHARS),
    sa.Column("description", sa.Text, nullable=False),
    text_column("type"),
    flag_column("enabled"),
    text_column("severity"),
    text_column("state"),
    sa.Column("state_reason", sa.Text, nullable=False),
    time_column("state_us"),
    flag_column("repeat_actions"),
    object_column("actions"),
    object_column("rule"),
    object_column("time_constraints"),
    time_column("changed_us"),
    time_column("evaluated_us", nullable=True),
    time_column("due_us", nullable=True, index=True),
)

change = sa.Table(
    "meter_alarm_change",
    metadata,
    id_column(),
    reference("alarm_id", "meter_alarm.id"),
    number_column("number"),
    text_column("type"),
    sa.Column("detail", sa.Text, nullable=False),
    text_column("user_id"),
    text_column("project_id"),
    text_column("on_behalf_of", index=True),
    text_column("severity"),
    time_column("changed_us"),
    sa.Index("ix_meter_alarm_change_alarm_id_number", "alarm_id", "number"),
)

quota = sa.Table(
    "meter_alarm_quota", metadata, id_column("project_id"), number_column("alarms_max")
)

alarm_job = job_table("meter_alarm_job", metadata)
