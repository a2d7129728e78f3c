"""SQL tables of the identity service, with one module per entity.

Importing this package registers all tables.
"""

from __future__ import annotations

from authd.tables import (
    account,
    application_credential,
    assignment,
    catalog,
    credential,
    domain_option,
    endpoint_filter,
    federation,
    group,
    limit,
    passcode,
    policy,
    project,
    revocation,
    role,
    trust,
    user,
)
from authd.tables.metadata import metadata

__all__ = [
    "account",
    "application_credential",
    "assignment",
    "catalog",
    "credential",
    "domain_option",
    "endpoint_filter",
    "federation",
    "group",
    "limit",
    "metadata",
    "passcode",
    "policy",
    "project",
    "revocation",
    "role",
    "trust",
    "user",
]
