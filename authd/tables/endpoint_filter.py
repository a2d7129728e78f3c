"""Tables that select a project's endpoints, individually or by endpoint group."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from authd.tables.metadata import metadata
from core.sql.table import Id, Name, Text, define_table, reference


class ProjectEndpointRow(TypedDict):
    """A row of `identity_project_endpoint`."""

    project_id: Annotated[str, reference("identity_project.id", primary_key=True)]
    endpoint_id: Annotated[str, reference("identity_endpoint.id", primary_key=True)]


project_endpoint = define_table("identity_project_endpoint", metadata, ProjectEndpointRow)


class EndpointGroupRow(TypedDict):
    """A row of `identity_endpoint_group`."""

    id: Id
    name: Name
    description: Text | None
    filters: Any


endpoint_group = define_table("identity_endpoint_group", metadata, EndpointGroupRow)


class ProjectEndpointGroupRow(TypedDict):
    """A row of `identity_project_endpoint_group`."""

    project_id: Annotated[str, reference("identity_project.id", primary_key=True)]
    endpoint_group_id: Annotated[str, reference("identity_endpoint_group.id", primary_key=True)]


project_endpoint_group = define_table(
    "identity_project_endpoint_group", metadata, ProjectEndpointGroupRow
)
