"""Validation of nested stacks before creation, without calling any service.

As in Heat, the first of several identical members represents all of them. Anything that depends on
unknown values, or exceeds the request's validation budget, is validated at creation instead.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterator
from typing import Any, cast

import msgspec

from core.errors import Refused
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.messaging import OLD_FORMAT
from ringstack.services.orchestration.resources import registry
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.resources.nested import NestedStack, TemplateResource
from ringstack.services.orchestration.resources.queue_resource import uses_queues
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.tables.resource import ResourceRow, blank_resource
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template import parameters
from ringstack.services.orchestration.template.definition import (
    MORE_ATTRIBUTES_LATER,
    ResolvedTemplate,
    StackDefinition,
)
from ringstack.services.orchestration.template.hot import RESOURCES_MAX, load_document
from ringstack.services.orchestration.template.languages import parse_template
from ringstack.services.orchestration.template.resolver import UNKNOWN, has_unknown, json_size
from ringstack.services.orchestration.template.yaql_client import YaqlEvaluator
from ringstack.services.orchestration.validation.outline import PLACEHOLDER_ID

STACKS_MAX = 200  # Nested stacks inspected per request.
CHARS_MAX = 1 << 20  # Total size of their templates and function results.
# Total size of the files and environments, which each nested stack reads again.
READ_CHARS_MAX = 64 << 20
EXPRESSIONS_S = 1.0  # Time budget for the expressions of all nested stacks.
CONDITION_KEYS = ("conditions", "Conditions", "condition")
IF_FUNCTIONS = ("if", "Fn::If")


def validate_tree(service: Service, stack: StackRow, resolved: ResolvedTemplate) -> None:
    """Validate the resources of a stack and of all its nested stacks.

    Raises:
        TemplateFault: A template is invalid.
    """
    _TreeValidator(service, stack).check(stack, resolved, 0)


def validate(
    service: Service, stack: StackRow, resolved: ResolvedTemplate, warning_codes: Collection[str]
) -> dict[str, str]:
    """Validate a stack's resources, and the parameters that they pass to template files.

    Each referenced file must be a template that declares those parameters. As in Heat's template
    validation, the resources inside these files are not checked. The result and errors are those of
    `registry.validate_resources`.
    """
    ignored_errors = registry.validate_resources(resolved, service.apps.has, warning_codes)
    template_in = functools.cache(lambda text: parse_template(load_document(text)))
    for path, resource_type, context in _nested_resources(
        service, stack, resolved, skip=ignored_errors
    ):
        if isinstance(resource_type, TemplateResource):
            try:
                template = template_in(resource_type.template_text(context))
                parameters.values(
                    template,
                    resource_type.parameter_values(context),
                    {},
                    unknown=template.parameters,
                )
            except TemplateFault as error:
                raise _prefix_error(path, error) from None
    return ignored_errors


def _nested_resources(
    service: Service, stack: StackRow, resolved: ResolvedTemplate, skip: Collection[str] = ()
) -> Iterator[tuple[str, NestedStack, ResourceContext]]:
    """Yield the template path, type and context of each nested stack resource."""
    resolved.reset_budget(resolved.evaluate)
    for name, resource in resolved.resources.items():
        type_name = resolved.environment.type_of(name, resource.type)
        if name in skip or not isinstance(registry.resource_type_of(type_name, name), NestedStack):
            continue
        _, resource_type, properties = registry.resolve_resource(resolved, name)
        assert isinstance(resource_type, NestedStack), "external_id is rejected for nested stacks"
        row: ResourceRow = {
            **blank_resource(),
            "id": PLACEHOLDER_ID,
            "name": name,
            "type": resource.type,
            "resolved_type": type_name,
        }
        label = type_name if isinstance(resource_type, TemplateResource) else "nested_stack"
        path = f"resources.{name}<{label}>"
        yield path, resource_type, ResourceContext(service, stack, row, properties)


def _reject_queues(resolved: ResolvedTemplate) -> None:
    """Raise TemplateFault if a stack needs the queue service, which an older node lacks."""
    if resolved.environment.event_sinks:
        raise TemplateFault(OLD_FORMAT, "environment.event_sinks", kind="NotSupported")
    resolved.reset_budget(resolved.evaluate)
    for name in resolved.resources:
        type_name, _, properties = registry.resolve_resource(resolved, name)
        if uses_queues(type_name, properties):
            raise TemplateFault(OLD_FORMAT, f"resources.{name}", kind="NotSupported")


class _TreeValidator:
    def __init__(self, service: Service, stack: StackRow) -> None:
        self._service, self._files = service, stack["definition"]["files"]
        read_chars = sum(map(len, self._files.values())) + json_size(
            stack["definition"]["environment"]
        )
        self._stacks_left = min(STACKS_MAX, READ_CHARS_MAX // read_chars)
        self._resources_left, self._chars_left = RESOURCES_MAX, CHARS_MAX
        self._evaluate = YaqlEvaluator(EXPRESSIONS_S)

    def check(self, stack: StackRow, resolved: ResolvedTemplate, depth: int) -> None:
        """Validate a stack recursively, raising TemplateFault for the first error."""
        registry.validate_resources(resolved, self._service.apps.has, is_nested=bool(depth))
        self._chars_left -= resolved.output_size if depth else 0
        if not self._service.messaging.is_format_active():
            _reject_queues(resolved)
        for path, resource_type, context in _nested_resources(self._service, stack, resolved):
            try:
                self._check_nested(resource_type, context, depth + 1)
            except Refused as error:
                # At creation, each nested stack gets its own time budget.
                if not self._evaluate.is_exhausted:
                    raise _prefix_error(path, error) from None

    def _check_nested(
        self, resource_type: NestedStack, context: ResourceContext, depth: int
    ) -> None:
        if depth > stacks.DEPTH_MAX:
            text = f"Recursion depth exceeds {stacks.DEPTH_MAX}."
            raise TemplateFault(text, kind="RequestLimitExceeded")
        if isinstance(resource_type, TemplateResource):
            resource_type.template_text(context)
        left = min(self._stacks_left, self._resources_left, self._chars_left)
        if left <= 0 or self._evaluate.is_exhausted:
            return
        definition = resource_type.sample_definition(context)
        if definition is None:
            return
        self._stacks_left -= 1
        self._chars_left -= json_size(definition.template)
        definition = msgspec.structs.replace(
            definition, template=_unknown_as_parameter(definition.template)
        )
        values = definition.environment.parameters
        unknown_names = {name for name, value in values.items() if has_unknown(value)}
        if not {*unknown_names, MORE_ATTRIBUTES_LATER}.isdisjoint(
            _condition_strings(definition.template)
        ):
            parse_template(definition.template)
            return  # Its resources depend on values that are not known yet.
        environment = msgspec.structs.replace(
            definition.environment, parameters=values | dict.fromkeys(unknown_names, "")
        )
        definition = msgspec.structs.replace(definition, files=self._files, environment=environment)
        nested: StackRow = {
            **context.stack,
            "name": context.generated_name(),
            "definition": _as_stored(definition),
        }
        pseudo_parameters = {**stacks.pseudo_parameters(nested), MORE_ATTRIBUTES_LATER: UNKNOWN}
        resolved = ResolvedTemplate(
            definition, pseudo_parameters, evaluate=self._evaluate, unknown=unknown_names
        )
        self._resources_left -= len(resolved.template.resources)
        self.check(nested, resolved, depth)


def _unknown_as_parameter(value: Any) -> Any:
    """Return the template with each UNKNOWN replaced by a `get_param` call."""
    if isinstance(value, dict):
        return {name: _unknown_as_parameter(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_unknown_as_parameter(item) for item in value]
    return {"get_param": MORE_ATTRIBUTES_LATER} if value is UNKNOWN else value


def _as_stored(definition: StackDefinition) -> StoredDefinition:
    """Convert a definition to its stored form, keeping UNKNOWN, which JSON lacks."""
    environment = msgspec.structs.asdict(definition.environment)
    stored = {**msgspec.structs.asdict(definition), "environment": environment}
    return cast("StoredDefinition", stored)


def _prefix_error(path: str, error: Refused) -> TemplateFault:
    """Prefix an error with `path`, joining it to an existing path as Heat does."""
    separator = "." if error.message.startswith(("resources.", "outputs.")) else ": "
    return TemplateFault(f"{path}{separator}{error.message}", kind=error.code)


def _condition_strings(raw: Any, *, in_condition: bool = False) -> Iterator[str]:
    """Yield all strings in a template's named and inline conditions.

    They include the names of the parameters that the conditions use.
    """
    if isinstance(raw, str) and in_condition:
        yield raw
    elif isinstance(raw, list):
        for item in raw:
            yield from _condition_strings(item, in_condition=in_condition)
    elif isinstance(raw, dict):
        for key, item in raw.items():
            if key in IF_FUNCTIONS and isinstance(item, list):
                yield from _condition_strings(item[:1], in_condition=True)
                yield from _condition_strings(item[1:], in_condition=in_condition)
            else:
                yield from _condition_strings(
                    item, in_condition=in_condition or key in CONDITION_KEYS
                )
