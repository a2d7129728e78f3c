"""Tables of the cluster state. They exist only after high availability has been enabled."""

from __future__ import annotations

from typing import Annotated, TypedDict

from core.sql.table import NAME_CHARS, Id, column, define_table, new_metadata

metadata = new_metadata()


class DocumentRow(TypedDict):
    """A named byte string; see `ringstack.noded.cluster_state.documents`."""

    name: Annotated[str, column(NAME_CHARS, primary_key=True)]
    version: int
    body: bytes | None  # None after a deletion, so that the version is never reused.


class EpochRow(TypedDict):
    """A ring file. The primary key ensures that each number has only one epoch."""

    number: Annotated[int, column(primary_key=True, autoincrement=False)]
    body: bytes


class LeaseRow(TypedDict):
    """The assignment of a role to a node."""

    id: Id
    holder: str
    term: int  # Raised whenever the role is assigned.
    renewed_us: int  # By the database's clock.


document = define_table("cluster_document", metadata, DocumentRow)
epoch = define_table("cluster_epoch", metadata, EpochRow)
lease = define_table("cluster_lease", metadata, LeaseRow)
