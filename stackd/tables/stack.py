"""Stacks. `action` and `status` are Heat's; `revision` grows with each change of what is wanted.

`wanted` is the template with its environment and files (`stackd.template.definition`), `former` what it was before the last update, to go back to.
`brief` is what is asked of many stacks at once: the description of `wanted`, the names that it imports, and whether it has ever had hidden parameters.
A nested stack has `owner_id`, the stack that it is a resource of, and is worked on by the job of its `root_id`.
"""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import (
    NAME_CHARS,
    flag_column,
    id_column,
    number_column,
    object_column,
    text_column,
    time_column,
)
from stackd.tables.metadata import metadata

stack = sa.Table(
    "stack_stack",
    metadata,
    id_column(),
    text_column("name", NAME_CHARS),
    text_column("project_id", index=True),
    text_column("user_id"),
    text_column("user_name", NAME_CHARS),
    text_column("owner_id", nullable=True, index=True),
    text_column("root_id", index=True),
    text_column("action"),
    text_column("status"),
    sa.Column("reason", sa.Text, nullable=False),
    number_column("revision"),
    object_column("wanted"),
    object_column("former", nullable=True),
    number_column("timeout_min", nullable=True),
    flag_column("disable_rollback"),
    object_column("tags"),
    time_column("created_us"),
    time_column("updated_us", nullable=True),
    time_column("begun_us"),
    time_column("deleted_us"),
    object_column("brief"),
    sa.Index(None, "project_id", "name", "deleted_us", unique=True),
)
