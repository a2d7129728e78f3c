"""Tables of metadata namespaces, definitions and resource type associations.

Objects, properties and tags share one table, because only their bodies differ.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.json_types import JsonObject
from core.sql.table import Id, Name, column, define_table, reference
from imaged.tables.metadata import metadata


class NamespaceRow(TypedDict):
    """A named collection of metadata definitions."""

    id: Id
    namespace: Annotated[str, column(80)]
    display_name: Annotated[str | None, column(80)]
    description: Annotated[str | None, column(500)]
    visibility: Annotated[str, column(32)]
    protected: bool
    owner: Name
    created_us: int
    updated_us: int


namespace = define_table(
    "image_metadef_namespace", metadata, NamespaceRow, sa.UniqueConstraint("namespace")
)


class DefinitionRow(TypedDict):
    """An object, property or tag in a namespace."""

    id: Id
    namespace_id: Annotated[str, reference("image_metadef_namespace.id")]
    kind: Annotated[str, column(32)]
    name: Name
    body: JsonObject  # The client's definition (a JSON Schema fragment) without its name.
    created_us: int
    updated_us: int


definition = define_table(
    "image_metadef_definition",
    metadata,
    DefinitionRow,
    sa.UniqueConstraint("namespace_id", "kind", "name"),
)


class AssociationRow(TypedDict):
    """A resource type to which a namespace applies."""

    id: Id
    namespace_id: Annotated[str, reference("image_metadef_namespace.id")]
    name: Annotated[str, column(80)]
    prefix: Annotated[str | None, column(80)]
    properties_target: Annotated[str | None, column(80)]
    created_us: int
    updated_us: int


association = define_table(
    "image_metadef_association",
    metadata,
    AssociationRow,
    sa.UniqueConstraint("namespace_id", "name"),
)
