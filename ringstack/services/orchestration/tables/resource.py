"""Table of stack resources.

- `physical_id` identifies the object in another service, and `properties` are those it was created
  with.
- `revision` is the stack revision for which the resource was last reconciled.
- `replaced` means that another resource has taken its name. It is deleted once nothing depends on
  it. A nested stack also sets `replaced` on resources that it dropped (see
  `orchestration.engine.retirement`).
- `type` is the type in the template, and `resolved_type` is its target in the resource registry.
- `requires` names the resources that must be created before it and deleted after it.
- `data` is private to the resource type.
"""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from core.json_types import JsonObject
from core.sql.table import Id, Name, Text, define_table, reference
from ringstack.services.orchestration.tables.metadata import metadata


class ResourceRow(TypedDict):
    """A current or retired resource of a stack."""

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
    properties: JsonObject
    attributes: JsonObject
    metadata: Any  # Usually an object, but a template function may produce any value.
    requires: list[str]
    data: JsonObject
    created_us: int
    updated_us: int


def blank_resource() -> ResourceRow:
    """Return a row with empty values, as the basis of a new or merely previewed resource."""
    return {
        "id": "",
        "stack_id": "",
        "name": "",
        "type": "",
        "resolved_type": "",
        "physical_id": None,
        "action": "INIT",
        "status": "COMPLETE",
        "reason": "",
        "revision": 0,
        "replaced": False,
        "deletion_policy": "Delete",
        "properties": {},
        "attributes": {},
        "metadata": {},
        "requires": [],
        "data": {},
        "created_us": 0,
        "updated_us": 0,
    }


resource = define_table("stack_resource", metadata, ResourceRow)
