"""Types of the JSON documents that stacks and snapshots store. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NotRequired, TypedDict

from core.json_types import JsonObject


class StoredEnvironment(TypedDict, total=False):
    """The JSON form of `template.environment.Environment`."""

    parameters: JsonObject
    parameter_defaults: JsonObject
    resource_registry: JsonObject
    encrypted_param_names: list[str]
    event_sinks: list[JsonObject]


class RestoreOrder(TypedDict, total=False):
    """A plan for restoring a snapshot, or one resource's part of it; see `restore`."""

    id: str
    mark: str
    resources: dict[str, RestoreOrder]
    type: str
    snapshot: JsonObject  # The resource's image or backup.
    members: JsonObject  # The resource data that determines a group's members.


class StoredDefinition(TypedDict, total=False):
    """The JSON form of `template.definition.StackDefinition`, which explains the keys."""

    template: JsonObject
    environment: StoredEnvironment
    files: dict[str, str]
    imports: JsonObject
    images: dict[str, str] | None
    region: str
    converge: bool
    admins: Sequence[str]
    removers: Sequence[str]
    hiders: Sequence[str]
    secrets: Sequence[str]
    pause_s: float
    facade: JsonObject
    restoring: RestoreOrder
    # Set in a previous definition:
    rollback_point_us: int  # The time of the state to which a rollback returns.
    committed_revision: int  # The revision of a root stack that can no longer be rolled back.


class ExportedResource(TypedDict):
    """A resource in Heat's `abandon` and `export` format."""

    name: str
    type: str
    action: str
    status: str
    metadata: Any
    resource_id: str | None
    resource_data: JsonObject
    resources: NotRequired[dict[str, ExportedResource]]  # Only for a nested stack.


class StackExport(StoredDefinition, total=False):
    """A stack in Heat's `abandon` and `export` format."""

    name: str
    id: str
    action: str
    status: str
    project_id: str
    tags: list[str]
    stack_user_project_id: str
    resources: dict[str, ExportedResource]
