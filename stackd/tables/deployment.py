"""Table of software deployments: a config applied to a server, and its result."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from core.sql.table import Id, Indexed, Name, Text, column, define_table
from stackd.tables.metadata import metadata


class DeploymentRow(TypedDict):
    """A row of `stack_deployment`."""

    id: Id
    project_id: Indexed
    config_id: str
    server_id: Annotated[Name, column(index=True)]
    action: str
    status: str
    status_reason: Text
    input_values: Any
    output_values: Any
    created_us: int
    updated_us: int | None


deployment = define_table("stack_deployment", metadata, DeploymentRow)
