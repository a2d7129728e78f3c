"""Tables that select a project's endpoints, individually or by endpoint group."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from authd.tables.metadata import metadata
from core.api.validation import closed, length
from core.sql.table import Id, Name, Text, define_table, reference


class ProjectEndpointRow(TypedDict):
    """The association of a project with an endpoint."""

    project_id: Annotated[str, reference("identity_project.id", primary_key=True)]
    endpoint_id: Annotated[str, reference("identity_endpoint.id", primary_key=True)]


project_endpoint = define_table("identity_project_endpoint", metadata, ProjectEndpointRow)


@closed
class EndpointFilters(TypedDict, total=False):
    """The column values that an endpoint must have to be in an endpoint group."""

    service_id: Annotated[str, length(1, 64)]
    region_id: Annotated[str, length(1, 255)]
    interface: Literal["admin", "internal", "public"]


class EndpointGroupRow(TypedDict):
    """A named set of endpoints, selected by filters."""

    id: Id
    name: Name
    description: Text | None
    filters: EndpointFilters


endpoint_group = define_table("identity_endpoint_group", metadata, EndpointGroupRow)


class ProjectEndpointGroupRow(TypedDict):
    """The association of a project with an endpoint group."""

    project_id: Annotated[str, reference("identity_project.id", primary_key=True)]
    endpoint_group_id: Annotated[str, reference("identity_endpoint_group.id", primary_key=True)]


project_endpoint_group = define_table(
    "identity_project_endpoint_group", metadata, ProjectEndpointGroupRow
)
