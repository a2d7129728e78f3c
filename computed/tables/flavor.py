"""Tables for flavors, access to private flavors, and key pairs."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from computed.tables.metadata import metadata
from core.sql.table import Id, Name, Text, column, define_table, reference


class FlavorRow(TypedDict):
    """A flavor: the sizes of a server."""

    id: Annotated[Name, column(primary_key=True)]
    name: Annotated[Name, column(unique=True)]
    ram_mb: int
    vcpus: int
    disk_gb: int
    ephemeral_gb: int
    swap_mb: int
    rxtx_factor: float
    public: bool
    disabled: bool
    description: Text | None
    extra_specs: dict[str, str]
    created_us: int


flavor = define_table("compute_flavor", metadata, FlavorRow)


class FlavorAccessRow(TypedDict):
    """A project's permission to use a private flavor."""

    flavor_id: Annotated[Name, reference("compute_flavor.id", primary_key=True)]
    project_id: Annotated[Name, column(primary_key=True)]


flavor_access = define_table("compute_flavor_access", metadata, FlavorAccessRow)


class KeypairRow(TypedDict):
    """A user's public SSH key or X.509 certificate."""

    id: Id
    number: Annotated[int, column(unique=True)]
    user_id: Name
    name: Name
    type: Annotated[str, column(16)]
    public_key: Text
    fingerprint: Name
    created_us: int


keypair = define_table(
    "compute_keypair",
    metadata,
    KeypairRow,
    sa.UniqueConstraint("user_id", "name"),
)
