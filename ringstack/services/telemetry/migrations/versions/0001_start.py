"""Initial schema: metrics, resources, alarms, remote-write series and usage."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0001"
down_revision = None


def upgrade() -> None:
    """Create the initial tables and indexes."""
    op.create_table(
        "meter_alarm",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("user_id", sa.String(length=64), nullable=False),
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("description", sa.Text(), nullable=False),
        sa.Column("type", sa.String(length=64), nullable=False),
        sa.Column("enabled", sa.Boolean(), nullable=False),
        sa.Column("severity", sa.String(length=64), nullable=False),
        sa.Column("state", sa.String(length=64), nullable=False),
        sa.Column("state_reason", sa.Text(), nullable=False),
        sa.Column("state_us", sa.BigInteger(), nullable=False),
        sa.Column("repeat_actions", sa.Boolean(), nullable=False),
        sa.Column("actions", sa.JSON(), nullable=False),
        sa.Column("rule", sa.JSON(), nullable=False),
        sa.Column("time_constraints", sa.JSON(), nullable=False),
        sa.Column("changed_us", sa.BigInteger(), nullable=False),
        sa.Column("evaluated_us", sa.BigInteger(), nullable=True),
        sa.Column("due_us", sa.BigInteger(), nullable=True),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_meter_alarm")),
    )
    with op.batch_alter_table("meter_alarm", schema=None) as batch_op:
        batch_op.create_index(batch_op.f("ix_meter_alarm_due_us"), ["due_us"], unique=False)
        batch_op.create_index(batch_op.f("ix_meter_alarm_project_id"), ["project_id"], unique=False)

    op.create_table(
        "meter_alarm_quota",
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("alarms_max", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("project_id", name=op.f("pk_meter_alarm_quota")),
    )
    op.create_table(
        "meter_alarm_work",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("kind", sa.String(length=64), nullable=False),
        sa.Column("subject_id", sa.String(length=64), nullable=False),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("user_id", sa.String(length=64), nullable=False),
        sa.Column("request_id", sa.String(length=64), nullable=False),
        sa.Column("parameters", sa.JSON(), nullable=False),
        sa.Column("attempts", sa.BigInteger(), nullable=False),
        sa.Column("owner", sa.String(length=64), nullable=True),
        sa.Column("lease_us", sa.BigInteger(), nullable=False),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.Column("deadline_us", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_meter_alarm_work")),
    )
    with op.batch_alter_table("meter_alarm_work", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_meter_alarm_work_subject_id"), ["subject_id"], unique=False
        )

    op.create_table(
        "meter_archive_policy",
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("back_window", sa.BigInteger(), nullable=False),
        sa.Column("definition", sa.JSON(), nullable=False),
        sa.Column("aggregation_methods", sa.JSON(), nullable=False),
        sa.PrimaryKeyConstraint("name", name=op.f("pk_meter_archive_policy")),
    )
    op.create_table(
        "meter_resource",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("revision", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("revision_start_us", sa.BigInteger(), nullable=False),
        sa.Column("revision_end_us", sa.BigInteger(), nullable=True),
        sa.Column("type", sa.String(length=255), nullable=False),
        sa.Column("original_resource_id", sa.String(length=289), nullable=False),
        sa.Column("creator_user_id", sa.String(length=255), nullable=False),
        sa.Column("creator_project_id", sa.String(length=64), nullable=False),
        sa.Column("user_id", sa.String(length=255), nullable=True),
        sa.Column("project_id", sa.String(length=255), nullable=True),
        sa.Column("started_us", sa.BigInteger(), nullable=False),
        sa.Column("ended_us", sa.BigInteger(), nullable=True),
        sa.Column("attributes", sa.JSON(), nullable=False),
        sa.PrimaryKeyConstraint("id", "revision", name=op.f("pk_meter_resource")),
    )
    with op.batch_alter_table("meter_resource", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_meter_resource_creator_project_id"), ["creator_project_id"], unique=False
        )
        batch_op.create_index(batch_op.f("ix_meter_resource_ended_us"), ["ended_us"], unique=False)
        batch_op.create_index(
            batch_op.f("ix_meter_resource_project_id"), ["project_id"], unique=False
        )
        batch_op.create_index(batch_op.f("ix_meter_resource_type"), ["type"], unique=False)

    op.create_table(
        "meter_resource_type",
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("attributes", sa.JSON(), nullable=False),
        sa.PrimaryKeyConstraint("name", name=op.f("pk_meter_resource_type")),
    )
    op.create_table(
        "meter_series",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("digest", sa.String(length=64), nullable=False),
        sa.Column("labels", sa.JSON(), nullable=False),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.Column("seen_us", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_meter_series")),
        sa.UniqueConstraint("project_id", "digest", name=op.f("uq_meter_series_project_id_digest")),
    )
    with op.batch_alter_table("meter_series", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_meter_series_project_id_name"), ["project_id", "name"], unique=False
        )
        batch_op.create_index(batch_op.f("ix_meter_series_seen_us"), ["seen_us"], unique=False)

    op.create_table(
        "meter_turn",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("due_us", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_meter_turn")),
    )
    op.create_table(
        "meter_usage",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("kind", sa.String(length=64), nullable=False),
        sa.Column("thing_id", sa.String(length=64), nullable=False),
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("project_name", sa.String(length=255), nullable=False),
        sa.Column("product", sa.String(length=255), nullable=False),
        sa.Column("quantity", sa.BigInteger(), nullable=False),
        sa.Column("details", sa.JSON(), nullable=False),
        sa.Column("start_us", sa.BigInteger(), nullable=False),
        sa.Column("end_us", sa.BigInteger(), nullable=True),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_meter_usage")),
    )
    with op.batch_alter_table("meter_usage", schema=None) as batch_op:
        batch_op.create_index(batch_op.f("ix_meter_usage_end_us"), ["end_us"], unique=False)
        batch_op.create_index(
            batch_op.f("ix_meter_usage_kind_thing_id"), ["kind", "thing_id"], unique=False
        )
        batch_op.create_index(batch_op.f("ix_meter_usage_project_id"), ["project_id"], unique=False)

    op.create_table(
        "meter_alarm_change",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("alarm_id", sa.String(length=64), nullable=False),
        sa.Column("number", sa.BigInteger(), nullable=False),
        sa.Column("type", sa.String(length=64), nullable=False),
        sa.Column("detail", sa.Text(), nullable=False),
        sa.Column("user_id", sa.String(length=64), nullable=False),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("on_behalf_of", sa.String(length=64), nullable=False),
        sa.Column("severity", sa.String(length=64), nullable=False),
        sa.Column("changed_us", sa.BigInteger(), nullable=False),
        sa.ForeignKeyConstraint(
            ["alarm_id"],
            ["meter_alarm.id"],
            name=op.f("fk_meter_alarm_change_alarm_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_meter_alarm_change")),
    )
    with op.batch_alter_table("meter_alarm_change", schema=None) as batch_op:
        batch_op.create_index(
            "ix_meter_alarm_change_alarm_id_number", ["alarm_id", "number"], unique=False
        )
        batch_op.create_index(
            batch_op.f("ix_meter_alarm_change_on_behalf_of"), ["on_behalf_of"], unique=False
        )

    op.create_table(
        "meter_archive_policy_rule",
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("metric_pattern", sa.String(length=255), nullable=False),
        sa.Column("archive_policy_name", sa.String(length=255), nullable=False),
        sa.ForeignKeyConstraint(
            ["archive_policy_name"],
            ["meter_archive_policy.name"],
            name=op.f("fk_meter_archive_policy_rule_archive_policy_name"),
        ),
        sa.PrimaryKeyConstraint("name", name=op.f("pk_meter_archive_policy_rule")),
    )
    with op.batch_alter_table("meter_archive_policy_rule", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_meter_archive_policy_rule_archive_policy_name"),
            ["archive_policy_name"],
            unique=False,
        )

    op.create_table(
        "meter_metric",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("archive_policy_name", sa.String(length=255), nullable=False),
        sa.Column("creator_user_id", sa.String(length=255), nullable=False),
        sa.Column("creator_project_id", sa.String(length=64), nullable=False),
        sa.Column("resource_id", sa.String(length=64), nullable=True),
        sa.Column("name", sa.String(length=255), nullable=True),
        sa.Column("unit", sa.String(length=31), nullable=True),
        sa.ForeignKeyConstraint(
            ["archive_policy_name"],
            ["meter_archive_policy.name"],
            name=op.f("fk_meter_metric_archive_policy_name"),
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_meter_metric")),
        sa.UniqueConstraint("resource_id", "name", name=op.f("uq_meter_metric_resource_id_name")),
    )
    with op.batch_alter_table("meter_metric", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_meter_metric_archive_policy_name"), ["archive_policy_name"], unique=False
        )
        batch_op.create_index(
            batch_op.f("ix_meter_metric_creator_project_id"), ["creator_project_id"], unique=False
        )
