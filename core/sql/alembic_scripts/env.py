"""The Alembic environment script, which runs a service's revisions in the caller's transaction.

`core.sql.migration.config_of` supplies the attributes. Tables with another service's prefix are
ignored.
"""

from __future__ import annotations

from alembic import context

schema = context.config.attributes["schema"]
table_prefix = schema.version_table.removesuffix("version")
context.configure(
    connection=context.config.attributes["connection"],
    target_metadata=schema.metadata,
    version_table=schema.version_table,
    include_name=lambda name, kind, _: kind != "table" or (name or "").startswith(table_prefix),
    render_as_batch=True,
    transactional_ddl=True,
)
context.run_migrations()
