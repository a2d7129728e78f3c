"""Ordered table of revocations, retained for the maximum token lifetime."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.table import Name, column, define_table


class RevocationRow(TypedDict):
    """An event that revokes the matching tokens issued up to `until_us`."""

    number: NotRequired[Annotated[int, column(sa.Integer(), primary_key=True, autoincrement=True)]]
    kind: Annotated[str, column(32)]
    key: Name
    until_us: int
    parent: Annotated[str, column(128, index=True)]  # Usually empty; see authd/revocations.py.


revocation = define_table("identity_revocation", metadata, RevocationRow, sqlite_autoincrement=True)
