"""Table of volume attachments.

`sole_volume_id` holds the volume ID unless the volume is multiattach. Its unique index prevents a
second attachment.
"""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from blockd.tables.metadata import metadata
from core.api.fields import ShortText
from core.sql.table import Id, Indexed, Name, column, define_table, reference


class Connector(TypedDict, total=False):
    """The place where a volume will be attached. Hosts may add arbitrary keys."""

    host: ShortText | None
    mountpoint: ShortText | None


class ConnectionData(TypedDict):
    """The address and properties of an NBD export (see `blockd.contract.ExportInfo`)."""

    volume_id: str
    attachment_id: str
    export: str
    node: NotRequired[str]
    via: NotRequired[str]
    migrating_to: NotRequired[str]  # See `blockd.operations.live_migration`.
    host: str
    port: int
    tls: bool
    unix_socket: str
    read_only: bool
    access_mode: str
    qos_specs: dict[str, int] | None
    encrypted: bool
    discard: bool


class ConnectionInfo(TypedDict):
    """Connection information in Cinder's format."""

    driver_volume_type: str
    data: ConnectionData


class AttachmentRow(TypedDict):
    """An attachment of a volume to a server or a host."""

    id: Id
    volume_id: Annotated[str, reference("block_volume.id", index=True)]
    sole_volume_id: Annotated[str | None, column(index=True, unique=True)]
    project_id: Indexed
    instance_id: str | None
    host: Name | None
    mountpoint: Name | None
    mode: str
    status: str
    connector: Connector | None
    connection: ConnectionInfo | None
    created_us: int
    attached_us: int | None


attachment = define_table("block_attachment", metadata, AttachmentRow)
