"""Bodies of the requests that carry a stack definition. Pure."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from core.api.validation import between, length

TIMEOUT_MINUTES_MAX = 1440


class DefinitionBody(TypedDict, total=False):
    """The keys that define a stack.

    `orchestration.template.definition` checks their types, because it reports errors as Heat does.
    """

    template: Any
    template_url: Any
    files: Any
    files_container: Any
    environment: Any
    converge: Any
    admins: Any
    hiders: Any


class StackBody(DefinitionBody, total=False):
    """A request to create, update or preview a stack."""

    stack_name: Annotated[str, length(1, 255)]
    timeout_mins: Annotated[int, between(1, TIMEOUT_MINUTES_MAX)] | None
    disable_rollback: bool | None
    tags: Any  # See `parse_tags`.
    existing: Any
    adopt_stack_data: Any
