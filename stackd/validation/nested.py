"""Validation of nested stacks before creation, without calling any service.

As in Heat, the first of several identical members represents all of them. Anything that depends on
unknown values, or exceeds the request's validation budget, is validated at creation instead.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterator
from typing import Any

import msgspec

from core.errors import Refused
from core.sql.rows import Row
from stackd.db import stacks
from stackd.fault import TemplateFault
from stackd.resources.base import ResourceContext
from stackd.resources.nested import File, Nested
from stackd.resources.registry import check, properties_of, resource_type_of
from stackd.service import Service
from stackd.template import parameters
from stackd.template.definition import LATER, ResolvedTemplate, StackDefinition
from stackd.template.hot import RESOURCES_MAX, load_document
from stackd.template.languages import parse_template
from stackd.template.resolver import UNKNOWN, has_unknown, json_size
from stackd.template.yaql_client import Expressions
from stackd.validation.outline import PLACEHOLDER_ID

STACKS_MAX = 200  # Nested stacks inspected per request.
CHARS_MAX = 1 << 20  # Total size of their templates and function results.
# Total size of the files and environments, which each nested stack reads again.
READ_CHARS_MAX = 64 << 20
EXPRESSIONS_S = 1.0  # Time budget for the expressions of all nested stacks.
CONDITIONS = ("conditions", "Conditions", "condition")
IFS = ("if", "Fn::If")


def check_all(service: Service, stack: Row, design: ResolvedTemplate) -> None:
    """Validate the resources of a stack and of all its nested stacks.

    Raises:
        TemplateFault: A template is invalid.
    """
    _TreeValidator(service, stack).check(stack, design, 0)


def validate(
    service: Service, stack: Row, design: ResolvedTemplate, borne: Collection[str]
) -> dict[str, str]:
    """Validate nested stacks only to the depth that Heat's validation does.

    Each referenced file must be a template that declares the parameters passed to it. The result
    and errors are those of `registry.check`.
    """
    ignored_errors = check(design, borne)
    template_in = functools.cache(lambda text: parse_template(load_document(text)))
    for path, kind, task in _nested_resources(service, stack, design, but=ignored_errors):
        if isinstance(kind, File):
            try:
                template = template_in(kind.text(task))
                parameters.values(
                    template, kind.parameter_values(task), {}, unknown=template.parameters
                )
            except TemplateFault as error:
                raise _prefix_error(path, error) from None
    return ignored_errors


def _nested_resources(
    service: Service, stack: Row, design: ResolvedTemplate, but: Collection[str] = ()
) -> Iterator[tuple[str, Nested, ResourceContext]]:
    """Yield the template path, type and context of each nested stack resource."""
    design.reset_budget(design.evaluate)
    for name, resource in design.resources.items():
        target = design.environment.type_of(name, resource.type)
        if name in but or not isinstance(resource_type_of(target, name), Nested):
            continue
        _, kind, properties = properties_of(design, name)
        assert isinstance(kind, Nested), "external_id is rejected for nested stacks"
        row: Row = {
            "id": PLACEHOLDER_ID,
            "name": name,
            "type": resource.type,
            "resolved_type": target,
        }
        row |= {"physical_id": None, "data": {}}
        path = f"resources.{name}<{target if isinstance(kind, File) else 'nested_stack'}>"
        yield path, kind, ResourceContext(service, stack, row, properties)


class _TreeValidator:
    def __init__(self, service: Service, stack: Row) -> None:
        self._service, self._files = service, stack["definition"]["files"]
        read_chars = sum(map(len, self._files.values())) + json_size(
            stack["definition"]["environment"]
        )
        self._stacks_left = min(STACKS_MAX, READ_CHARS_MAX // read_chars)
        self._resources_left, self._chars_left = RESOURCES_MAX, CHARS_MAX
        self._evaluate = Expressions(EXPRESSIONS_S)

    def check(self, stack: Row, design: ResolvedTemplate, depth: int) -> None:
        """Validate a stack recursively, raising TemplateFault for the first error."""
        check(design, is_within=bool(depth))
        self._chars_left -= design.output_size if depth else 0
        for path, kind, task in _nested_resources(self._service, stack, design):
            try:
                self._check_nested(kind, task, depth + 1)
            except Refused as error:
                # At creation, each nested stack gets its own time budget.
                if not self._evaluate.is_spent:
                    raise _prefix_error(path, error) from None

    def _check_nested(self, kind: Nested, task: ResourceContext, depth: int) -> None:
        if depth > stacks.DEPTH_MAX:
            text = f"Recursion depth exceeds {stacks.DEPTH_MAX}."
            raise TemplateFault(text, kind="RequestLimitExceeded")
        if isinstance(kind, File):
            kind.text(task)
        left = min(self._stacks_left, self._resources_left, self._chars_left)
        if left <= 0 or self._evaluate.is_spent:
            return
        definition = kind.sample(task)
        if definition is None:
            return
        self._stacks_left -= 1
        self._chars_left -= json_size(definition.template)
        definition = msgspec.structs.replace(
            definition, template=_unknown_as_parameter(definition.template)
        )
        values = definition.environment.parameters
        later = {name for name, value in values.items() if has_unknown(value)}
        if not {*later, LATER}.isdisjoint(_condition_strings(definition.template)):
            parse_template(definition.template)
            return  # Its resources depend on values that are not known yet.
        environment = msgspec.structs.replace(
            definition.environment, parameters=values | dict.fromkeys(later, "")
        )
        definition = msgspec.structs.replace(definition, files=self._files, environment=environment)
        inner = {**task.stack, "name": task.generated_name(), "definition": _as_stored(definition)}
        facts = {**stacks.pseudo_parameters(inner), LATER: UNKNOWN}
        design = ResolvedTemplate(definition, facts, evaluate=self._evaluate, unknown=later)
        self._resources_left -= len(design.template.resources)
        self.check(inner, design, depth)


def _unknown_as_parameter(value: Any) -> Any:
    """Return the template with each UNKNOWN replaced by a `get_param` call."""
    if isinstance(value, dict):
        return {name: _unknown_as_parameter(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_unknown_as_parameter(item) for item in value]
    return {"get_param": LATER} if value is UNKNOWN else value


def _as_stored(definition: StackDefinition) -> Row:
    """Convert a definition to its stored form, keeping UNKNOWN, which JSON lacks."""
    environment = msgspec.structs.asdict(definition.environment)
    return {**msgspec.structs.asdict(definition), "environment": environment}


def _prefix_error(path: str, error: Refused) -> TemplateFault:
    """Prefix an error with `path`, joining it to an existing path as Heat does."""
    between = "." if error.message.startswith(("resources.", "outputs.")) else ": "
    return TemplateFault(f"{path}{between}{error.message}", kind=error.code)


def _condition_strings(raw: Any, *, is_within: bool = False) -> Iterator[str]:
    """Yield all strings in a template's named and inline conditions.

    They include the names of the parameters that the conditions use.
    """
    if isinstance(raw, str) and is_within:
        yield raw
    elif isinstance(raw, list):
        for item in raw:
            yield from _condition_strings(item, is_within=is_within)
    elif isinstance(raw, dict):
        for key, item in raw.items():
            if key in IFS and isinstance(item, list):
                yield from _condition_strings(item[:1], is_within=True)
                yield from _condition_strings(item[1:], is_within=is_within)
            else:
                yield from _condition_strings(item, is_within=is_within or key in CONDITIONS)
