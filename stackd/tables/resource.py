"""Table of stack resources.

- `physical_id` identifies the object in another service, and `properties` are those it was created
  with.
- `revision` is the stack revision for which the resource was last reconciled.
- `replaced` means that another resource has taken its name. It is deleted once nothing depends on
  it. A nested stack also sets `replaced` on resources that it dropped (see
  `stackd.engine.retirement`).
- `type` is the type in the template, and `resolved_type` is its target in the resource registry.
- `requires` names the resources that must be created before it and deleted after it.
- `data` is private to the resource type.
"""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from core.sql.table import Id, Name, Text, define_table, reference
from stackd.tables.metadata import metadata


class ResourceRow(TypedDict):
    """A row of `stack_resource`."""

    id: Id
    stack_id: Annotated[str, reference("stack_stack.id", index=True)]
    name: Name
    type: Name
    resolved_type: Name
    physical_id: Name | None
    action: str
    status: str
    reason: Text
    revision: int
    replaced: bool
    deletion_policy: str
    properties: Any
    attributes: Any
    metadata: Any
    requires: Any
    data: Any
    created_us: int
    updated_us: int


resource = define_table("stack_resource", metadata, ResourceRow)
