"""Federation tables: providers, protocols, mappings and federated users."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from authd.tables.mapping_rule import MappingRule
from authd.tables.metadata import metadata
from core.sql.table import Id, Name, Text, column, define_table, reference


class IdentityProviderRow(TypedDict):
    """An external identity provider whose users may log in."""

    id: Id
    domain_id: Annotated[str, reference("identity_project.id")]
    enabled: bool
    description: Text | None
    remote_ids: list[str]
    authorization_ttl: Annotated[int | None, column(sa.Integer())]  # minutes


identity_provider = define_table("identity_provider", metadata, IdentityProviderRow)


class MappingRow(TypedDict):
    """Rules that map an identity provider's claims to a user, groups and projects."""

    id: Id
    rules: list[MappingRule]
    schema_version: Annotated[str, column(5)]


mapping = define_table("identity_mapping", metadata, MappingRow)


class ProtocolRow(TypedDict):
    """A login protocol of an identity provider, and the mapping that it uses."""

    id: Id
    idp_id: Annotated[str, reference("identity_provider.id", primary_key=True)]
    mapping_id: str
    remote_id_attribute: str | None


protocol = define_table("identity_protocol", metadata, ProtocolRow)


class ServiceProviderRow(TypedDict):
    """Another cloud that trusts this one as an identity provider."""

    id: Id
    auth_url: Annotated[str, column(256)]
    sp_url: Annotated[str, column(256)]
    enabled: bool
    description: Text | None
    relay_state_prefix: Annotated[str, column(256)]


service_provider = define_table("identity_service_provider", metadata, ServiceProviderRow)


class FederatedUserRow(TypedDict):
    """The link from an identity provider's subject to its shadow user."""

    user_id: Annotated[str, reference("identity_user.id", index=True)]
    idp_id: Id
    protocol_id: Id
    unique_id: Annotated[Name, column(primary_key=True)]


federated_user = define_table("identity_federated_user", metadata, FederatedUserRow)
