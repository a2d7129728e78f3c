"""Table of software configs: immutable configuration texts for guests."""

from __future__ import annotations

from typing import TypedDict

from core.json_types import JsonObject
from core.sql.table import Id, Indexed, Name, Text, define_table
from ringstack.services.orchestration.tables.metadata import metadata


class ConfigListing(TypedDict):
    """The columns of a software config that a listing shows."""

    id: str
    name: str
    group: str
    created_us: int


class ConfigRow(TypedDict):
    """A software config. The client chooses the keys of its inputs, outputs and options."""

    id: Id
    project_id: Indexed
    name: Name
    group: Name
    config: Text
    structured: bool
    inputs: list[JsonObject]
    outputs: list[JsonObject]
    options: JsonObject
    created_us: int


config = define_table("stack_config", metadata, ConfigRow)
