"""Tables for projects and tags. A domain is a project at the root of a tree."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.json_types import JsonObject
from core.sql.table import Id, Indexed, Name, Text, column, define_table, reference


class ResourceOptions(TypedDict, total=False):
    """The options of a project, domain or role."""

    immutable: bool


class ProjectRow(TypedDict):
    """A project or a domain."""

    # A domain has "" as its domain and parent, which makes its name unique among domains.
    id: Id
    domain_id: Indexed
    parent_id: Indexed
    name: Name
    description: Text
    enabled: bool
    is_domain: bool
    options: ResourceOptions
    extra: JsonObject


project = define_table(
    "identity_project", metadata, ProjectRow, sa.UniqueConstraint("domain_id", "name")
)


class ProjectTagRow(TypedDict):
    """A tag of a project or domain."""

    project_id: Annotated[str, reference("identity_project.id", primary_key=True)]
    name: Annotated[Name, column(primary_key=True)]


project_tag = define_table("identity_project_tag", metadata, ProjectTagRow)
