"""Table of domain configuration, with one row per option. The API calls a section a group."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from authd.tables.metadata import metadata
from core.sql.table import Name, column, define_table, reference


class DomainOptionRow(TypedDict):
    """One configuration option of a domain."""

    domain_id: Annotated[str, reference("identity_project.id", primary_key=True)]
    section: Annotated[Name, column(primary_key=True)]
    option: Annotated[Name, column(primary_key=True)]
    value: Any  # Any JSON value that the client sent, including null.


domain_option = define_table("identity_domain_option", metadata, DomainOptionRow)
