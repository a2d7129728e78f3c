"""Table of stack resources.

- `physical_id` identifies the object in another service, and `properties` are those it was created
  with.
- `revision` is the stack revision for which the resource was last reconciled.
- `replaced` means that another resource has taken its name. It is deleted once nothing depends on
  it. A nested stack also sets `replaced` on resources that it dropped (see
  `stackd.engine.retirement`).
- `type` is the type in the template, and `resolved_type` is its target in the resource registry.
- `requires` names the resources that must be created before it and deleted after it.
- `data` is private to the resource type.
"""

from __future__ import annotations

import sqlalchemy as sa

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
from stackd.tables.metadata import metadata

resource = sa.Table(
    "stack_resource",
    metadata,
    id_column(),
    reference("stack_id", "stack_stack.id", index=True),
    text_column("name", NAME_CHARS),
    text_column("type", NAME_CHARS),
    text_column("resolved_type", NAME_CHARS),
    text_column("physical_id", NAME_CHARS, nullable=True),
    text_column("action"),
    text_column("status"),
    sa.Column("reason", sa.Text, nullable=False),
    number_column("revision"),
    flag_column("replaced"),
    text_column("deletion_policy"),
    object_column("properties"),
    object_column("attributes"),
    object_column("metadata"),
    object_column("requires"),
    object_column("data"),
    time_column("created_us"),
    time_column("updated_us"),
)
