"""Tables for policy documents and their endpoint, service or region associations."""

from __future__ import annotations

from typing import Annotated, TypedDict

from authd.tables.metadata import metadata
from core.json_types import JsonObject
from core.sql.table import Id, Name, Text, column, define_table, reference


class PolicyRow(TypedDict):
    """A policy document that another service can fetch."""

    id: Id
    type: Name
    blob: Text
    extra: JsonObject


policy = define_table("identity_policy", metadata, PolicyRow)


class PolicyAssociationRow(TypedDict):
    """The association of a policy with an endpoint, a service or a service in a region."""

    # An association names an endpoint, a service, or a service in a region. Unused columns are "".
    endpoint_id: Id
    service_id: Id
    region_id: Annotated[Name, column(primary_key=True)]
    policy_id: Annotated[str, reference("identity_policy.id", index=True)]


policy_association = define_table("identity_policy_association", metadata, PolicyAssociationRow)
