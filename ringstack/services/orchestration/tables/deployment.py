"""Table of software deployments: a config applied to a server, and its result."""

from __future__ import annotations

from typing import Annotated, TypedDict

from core.json_types import JsonObject
from core.sql.table import Id, Indexed, Name, Text, column, define_table
from ringstack.services.orchestration.tables.metadata import metadata


class DeploymentRow(TypedDict):
    """The assignment of a software config to a server, and its agent's result."""

    id: Id
    project_id: Indexed
    config_id: str
    server_id: Annotated[Name, column(index=True)]
    action: str
    status: str
    status_reason: Text
    input_values: JsonObject
    output_values: JsonObject
    created_us: int
    updated_us: int | None


deployment = define_table("stack_deployment", metadata, DeploymentRow)
