"""Tables for policy documents and their endpoint, service or region associations."""

from __future__ import annotations

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.columns import NAME_CHARS, id_column, object_column, reference, text_column

policy = sa.Table(
    "identity_policy",
    metadata,
    id_column(),
    text_column("type", NAME_CHARS),
    sa.Column("blob", sa.Text, nullable=False),
    object_column("extra"),
)

# An association names an endpoint, a service, or a service in a region. Unused columns are "".
policy_association = sa.Table(
    "identity_policy_association",
    metadata,
    text_column("endpoint_id", primary_key=True),
    text_column("service_id", primary_key=True),
    text_column("region_id", NAME_CHARS, primary_key=True),
    reference("policy_id", "identity_policy.id", index=True),
)
