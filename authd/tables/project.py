"""Tables for projects and tags. A domain is a project at the root of a tree."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, Text, column, define_table, reference


class ProjectRow(TypedDict):
    """A row of `identity_project`."""

    # A domain has "" as its domain and parent, which makes its name unique among domains.
    id: Id
    domain_id: Indexed
    parent_id: Indexed
    name: Name
    description: Text
    enabled: bool
    is_domain: bool
    options: Any
    extra: Any


project = define_table(
    "identity_project",
    metadata,
    ProjectRow,
    sa.UniqueConstraint("domain_id", "name"),
)


class ProjectTagRow(TypedDict):
    """A row of `identity_project_tag`."""

    project_id: Annotated[str, reference("identity_project.id", primary_key=True)]
    name: Annotated[Name, column(primary_key=True)]


project_tag = define_table("identity_project_tag", metadata, ProjectTagRow)
