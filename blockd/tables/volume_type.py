"""Tables of volume types, private type access, project defaults and QoS specs."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from blockd.tables.metadata import metadata
from core.sql.table import Id, Name, Text, column, define_table, reference


class QosRow(TypedDict):
    """A named set of I/O limits for volume types."""

    id: Id
    name: Annotated[Name, column(unique=True)]
    consumer: str
    specs: dict[str, str | None]
    created_us: int


qos = define_table("block_qos", metadata, QosRow)


class Encryption(TypedDict):
    """The encryption settings of a volume type."""

    encryption_id: str
    provider: str
    control_location: Literal["front-end", "back-end"]
    cipher: str | None
    key_size: int | None


class VolumeTypeRow(TypedDict):
    """A volume type."""

    id: Id
    name: Annotated[Name, column(unique=True)]
    description: Text | None
    is_public: bool
    qos_id: str | None
    extra_specs: dict[str, str | None]
    encryption: Encryption | None
    created_us: int
    updated_us: int | None


volume_type = define_table("block_type", metadata, VolumeTypeRow)


class AccessRow(TypedDict):
    """A project's access to a private volume type."""

    type_id: Annotated[str, reference("block_type.id", primary_key=True)]
    project_id: Id


access = define_table("block_type_access", metadata, AccessRow)


class DefaultRow(TypedDict):
    """A project's default volume type."""

    project_id: Id
    type_id: Annotated[str, reference("block_type.id")]


default = define_table("block_default_type", metadata, DefaultRow)
