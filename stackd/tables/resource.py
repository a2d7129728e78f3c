"""Resources of stacks: what each stands for in another service (`physical_id`), and the properties that it was made with.

`revision` is that of its stack for which it was last looked at; `replaced`: another one has taken its name, and it goes when nothing needs it.
A nested stack also sets `replaced` on the resources that it dropped (see `stackd.engine.retirement`).
`needs` are names of resources that must be there before it and go after it. `data` is its type's own.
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
    text_column("kind", NAME_CHARS),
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
    object_column("needs"),
    object_column("data"),
    time_column("created_us"),
    time_column("updated_us"),
)
