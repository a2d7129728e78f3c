"""Table of software configs: immutable configuration texts for guests."""

from __future__ import annotations

from typing import Any, TypedDict

from core.sql.table import Id, Indexed, Name, Text, define_table
from stackd.tables.metadata import metadata


class ConfigRow(TypedDict):
    """A row of `stack_config`."""

    id: Id
    project_id: Indexed
    name: Name
    group: Name
    config: Text
    structured: bool
    inputs: Any
    outputs: Any
    options: Any
    created_us: int


config = define_table("stack_config", metadata, ConfigRow)
