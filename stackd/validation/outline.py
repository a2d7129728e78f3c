"""What a template would make, with the stacks within it: for previews and validations. Nothing is asked of anybody."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import msgspec

from core.sql.rows import Row
from stackd.db import stacks
from stackd.fault import MALFORMED_VALUE_ERRORS, TemplateFault, reraise_programming_error
from stackd.resources.base import ResourceContext
from stackd.resources.nested import Nested
from stackd.resources.registry import properties_of
from stackd.service import Service
from stackd.template.definition import ResolvedTemplate
from stackd.template.functions import RESULT_CHARS_MAX, UNKNOWN, weight
from stackd.template.hot import RESOURCES_MAX
from stackd.template.languages import parsed
from stackd.validation.preview import shown

NOBODY = "None"  # the id of a stack that is not there
CHARS_MAX = (
    4 * RESULT_CHARS_MAX
)  # of the properties of a stack with all within it, as one request works them out


class ResourceBudget:
    """How many resources a stack may still have with all within it, as when it is made: a few templates that name each other make any number.

    One request works all of them out and holds them, so together they are only so large, too.
    """

    def __init__(self) -> None:
        self._left, self._written = RESOURCES_MAX, 0
        self._taken: list[ResolvedTemplate] = []

    def take(self, design: ResolvedTemplate) -> None:
        """One more stack is looked into. Raises TemplateFault."""
        self._left -= len(design.resources)
        if self._left < 0:
            text = f"Maximum resources per stack exceeded ({RESOURCES_MAX})."
            raise TemplateFault(text, kind="RequestLimitExceeded")
        self._taken.append(design)
        self._written += weight([one.properties for one in design.resources.values()])
        if self._written + sum(one.made_chars for one in self._taken) > CHARS_MAX:
            text = "The stacks within it are too much for one answer."
            raise TemplateFault(text, kind="RequestLimitExceeded")


def within(
    service: Service, stack: Row, design: ResolvedTemplate, name: str
) -> tuple[Row, ResolvedTemplate] | None:
    """The stack that a resource would be, and its design; None for other resources, and for what is only known later."""
    target, kind, properties = properties_of(design, name)
    if not isinstance(kind, Nested):
        return None
    row: Row = {"id": NOBODY, "name": name, "type": design.resources[name].type, "kind": target}
    row |= {"physical_id": None, "data": {}}
    try:
        wanted = kind.wanted(ResourceContext(service, stack, row, shown(properties)))
        files = stacks.load_definition(stack["wanted"]).files
        environment = wanted.environment
        known = parsed(wanted.template).parameters  # others are refused when it is made
        given = {key: one for key, one in environment.parameters.items() if key in known}
        later = [key for key, one in given.items() if one == shown(UNKNOWN)]
        environment = msgspec.structs.replace(environment, parameters=given)
        wanted = msgspec.structs.replace(wanted, files=files, environment=environment)
        inner = {
            **{key: stack[key] for key in ("project_id", "id")},
            "name": f"{stack['name']}-{name}",
            "wanted": msgspec.to_builtins(wanted),
        }
        return inner, ResolvedTemplate(
            wanted, stacks.facts_of(inner), evaluate=design.evaluate, unknown=later
        )
    except TemplateFault:
        return None
    except MALFORMED_VALUE_ERRORS as error:
        reraise_programming_error(error)
        return None


def outline(service: Service, stack: Row, design: ResolvedTemplate) -> list[Any]:
    """All resources as Heat's preview has them: instead of one that is a stack there is the list of what is in that. Raises TemplateFault."""
    return _outline(service, stack, design, "", ResourceBudget(), stacks.DEPTH_MAX)


def _outline(
    service: Service,
    stack: Row,
    design: ResolvedTemplate,
    parent: str,
    room: ResourceBudget,
    depth: int,
) -> list[Any]:
    room.take(design)
    users = defaultdict[str, list[str]](list)
    for name, needs in design.needs.items():
        for need in needs:
            users[need].append(name)
    found: list[Any] = []
    for name, definition in design.resources.items():
        inner = within(service, stack, design, name) if depth else None
        if inner is not None:
            found.append(_outline(service, *inner, name, room, depth - 1))
            continue
        _, kind, properties = properties_of(design, name)
        place = {"stack_name": stack["name"], "stack_id": NOBODY, "tenant": stack["project_id"]}
        found.append(
            {
                "resource_name": name,
                "resource_type": definition.type,
                "resource_action": "INIT",
                "resource_status": "COMPLETE",
                **dict.fromkeys(("resource_status_reason", "physical_resource_id"), ""),
                **dict.fromkeys(("creation_time", "updated_time")),
                "description": "",
                "stack_name": stack["name"],
                "stack_identity": {**place, "path": ""},
                "resource_identity": {**place, "path": f"/resources/{name}"},
                "required_by": sorted(users[name]),
                "properties": shown(properties),
                "attributes": dict.fromkeys(kind.attributes),
                "metadata": {},
                **({"parent_resource": parent} if parent else {}),
            }
        )
    return found
