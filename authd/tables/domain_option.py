"""Table of domain configuration, with one row per option. The API calls a section a group."""

from __future__ import annotations

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.columns import NAME_CHARS, reference, text_column

domain_option = sa.Table(
    "identity_domain_option",
    metadata,
    reference("domain_id", "identity_project.id", primary_key=True),
    text_column("section", NAME_CHARS, primary_key=True),
    text_column("option", NAME_CHARS, primary_key=True),
    sa.Column("value", sa.JSON, nullable=False),
)
