"""Tables for application credentials and their access rules.

An application credential gives a program a subset of its user's permissions.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.table import Id, Name, Text, column, define_table, reference


class ApplicationCredentialRow(TypedDict):
    """An application credential, with the hash of its secret."""

    id: Id
    user_id: Annotated[str, reference("identity_user.id")]
    project_id: Annotated[str, reference("identity_project.id", index=True)]
    name: Name
    hash: Name
    description: Text | None
    unrestricted: bool
    limited: bool  # True if the credential has access rules.
    created_us: int
    expires_us: int | None


application_credential = define_table(
    "identity_application_credential",
    metadata,
    ApplicationCredentialRow,
    sa.UniqueConstraint("user_id", "name"),
)


class ApplicationCredentialRoleRow(TypedDict):
    """A role that an application credential delegates."""

    credential_id: Annotated[str, reference("identity_application_credential.id", primary_key=True)]
    role_id: Annotated[str, reference("identity_role.id", primary_key=True)]


application_credential_role = define_table(
    "identity_application_credential_role", metadata, ApplicationCredentialRoleRow
)


class AccessRuleRow(TypedDict):
    """A service, method and path that a user's application credentials can be limited to."""

    id: Id
    user_id: Annotated[str, reference("identity_user.id")]
    service: Name
    method: Annotated[str, column(16)]
    path: Name


access_rule = define_table(
    "identity_access_rule",
    metadata,
    AccessRuleRow,
    sa.UniqueConstraint("user_id", "service", "method", "path"),
)


class ApplicationCredentialRuleRow(TypedDict):
    """An access rule that limits an application credential."""

    credential_id: Annotated[str, reference("identity_application_credential.id", primary_key=True)]
    access_rule_id: Annotated[str, reference("identity_access_rule.id", primary_key=True)]
    position: Annotated[int, column(server_default="0")]


application_credential_rule = define_table(
    "identity_application_credential_rule", metadata, ApplicationCredentialRuleRow
)
