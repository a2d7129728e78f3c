"""Tables of volume types, private type access, project defaults and QoS specs."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from blockd.tables.metadata import metadata
from core.sql.table import Id, Name, Text, column, define_table, reference


class QosRow(TypedDict):
    """A row of `block_qos`."""

    id: Id
    name: Annotated[Name, column(unique=True)]
    consumer: str
    specs: Any
    created_us: int


qos = define_table("block_qos", metadata, QosRow)


class VolumeTypeRow(TypedDict):
    """A row of `block_type`."""

    id: Id
    name: Annotated[Name, column(unique=True)]
    description: Text | None
    is_public: bool
    qos_id: str | None
    extra_specs: Any
    encryption: Any | None
    created_us: int
    updated_us: int | None


volume_type = define_table("block_type", metadata, VolumeTypeRow)


class AccessRow(TypedDict):
    """A row of `block_type_access`."""

    type_id: Annotated[str, reference("block_type.id", primary_key=True)]
    project_id: Id


access = define_table("block_type_access", metadata, AccessRow)


class DefaultRow(TypedDict):
    """A row of `block_default_type`."""

    project_id: Id
    type_id: Annotated[str, reference("block_type.id")]


default = define_table("block_default_type", metadata, DefaultRow)
