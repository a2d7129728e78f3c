"""Validation of template parameters: types, defaults, constraints and values. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from core.api.body import decode_json
from ringstack.services.orchestration.cloudformation.template import AWS_VERSION_KEY, VERSIONS
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.hot import Template, did_you_mean, section
from ringstack.services.orchestration.template.pattern import matches_pattern
from ringstack.services.orchestration.template.resolver import UNKNOWN

TYPES = ("string", "number", "comma_delimited_list", "json", "boolean")
PARAMETER_KEYS = frozenset(
    {"type", "default", "description", "label", "hidden", "constraints", "immutable", "tags"}
)
CONSTRAINTS = {  # Each constraint with the parameter types that allow it.
    "allowed_values": ("string", "number", "comma_delimited_list", "boolean"),
    "allowed_pattern": ("string",),
    "range": ("number",),
    "length": ("string", "comma_delimited_list", "json"),
    "modulo": ("number",),
    **dict.fromkeys(("custom_constraint", "description"), TYPES),
}
TRUE, FALSE = ("t", "true", "on", "y", "yes", "1"), ("f", "false", "off", "n", "no", "0")


def check_declarations(template: Template, defaults: Collection[str] = ()) -> None:
    """Raise TemplateFault if a parameter declaration is invalid."""
    for name, schema in template.parameters.items():
        path = f"parameters.{name}"
        kind = schema.get("type")
        if kind not in TYPES:
            raise TemplateFault(f'"{kind}" is not one of the types {", ".join(TYPES)}', path)
        for part in schema:
            if part not in PARAMETER_KEYS:
                text = f'"{part}" is not a valid parameter key{did_you_mean(part, PARAMETER_KEYS)}'
                raise TemplateFault(text, path, kind="InvalidSchemaError")
        for part in ("constraints", "tags"):
            if not isinstance(schema.get(part) or [], list):
                raise TemplateFault(f"{part} must be a list", path, kind="InvalidSchemaError")
        for constraint in schema.get("constraints") or ():
            if not section(constraint, path).keys() - {"description"}:
                raise TemplateFault("No constraint expressed", path, kind="InvalidSchemaError")
            for part, argument in constraint.items():
                if reason := _constraint_error(template, kind, part, argument, path):
                    raise TemplateFault(reason, path, kind="InvalidSchemaError")
        # A default from the environment overrides the template's default.
        if name not in defaults and not is_missing(schema, schema.get("default")):
            convert_value(schema, schema["default"], f"{path}.default")


def _constraint_error(template: Template, kind: str, part: str, argument: Any, path: str) -> str:
    """Return why a constraint declaration is invalid, or an empty string.

    Raises:
        TemplateFault: The argument is not a map or has a non-numeric bound.
    """
    if part not in CONSTRAINTS:
        return f'"{part}" is not a valid constraint{did_you_mean(part, CONSTRAINTS)}'
    # CloudFormation allows this.
    applies_to_items = (kind, part) == ("comma_delimited_list", "allowed_pattern")
    if kind not in CONSTRAINTS[part] and not (
        applies_to_items and template.version == VERSIONS[AWS_VERSION_KEY]
    ):
        return f"{part} is not a valid constraint for type {kind}"
    match part:
        case "allowed_values" if not isinstance(argument, list):
            return "allowed_values must be a list"
        case "allowed_pattern" if not isinstance(argument, str):
            return "allowed_pattern must be a string"
        case "range" | "length":
            bounds = [
                bound for bound in range_bounds(section(argument, path), path) if bound is not None
            ]
            if not bounds or section(argument, path).keys() - {"min", "max"}:
                return f"a {part} constraint must have min, max or both, and no other keys"
            if part == "length" and any(bound % 1 for bound in bounds):
                return "a length must be a whole number"
        case "modulo":
            if section(argument, path).keys() != {"step", "offset"} or any(
                number % 1 for number in _step_and_offset(argument, path)
            ):
                return (
                    "a modulo constraint must have step and offset, both whole numbers, and "
                    "no other keys"
                )
            step, offset = _step_and_offset(argument, path)
            if not step or offset % step != offset:
                return "the offset must be between 0 (inclusive) and the step (exclusive)"
    return ""


def is_missing(schema: Mapping[str, Any], value: Any) -> bool:
    """Return True if `value` counts as not provided.

    Some templates give a number parameter the default "" to mean that it has no value.
    """
    return value is None or (schema.get("type"), value, schema.get("default")) == ("number", "", "")


def values(
    template: Template,
    provided: Mapping[str, Any],
    defaults: Mapping[str, Any],
    unknown: Collection[str] = (),
) -> dict[str, Any]:
    """Return each parameter's value, converted to its type.

    `defaults` are the environment's `parameter_defaults`. Defaults for undeclared parameters are
    ignored.

    Raises:
        TemplateFault: A parameter is undeclared, missing or invalid.
    """
    undeclared = sorted(provided.keys() - template.parameters.keys())
    if undeclared:
        text = (
            f"The Parameter ({undeclared[0]}) was not defined in "
            f"template.{did_you_mean(undeclared[0], template.parameters)}"
        )
        raise TemplateFault(text, kind="UnknownUserParameter")
    result: dict[str, Any] = {}
    for name, schema in template.parameters.items():
        if name in unknown:
            result[name] = UNKNOWN
            continue
        value = provided.get(name, defaults.get(name, schema.get("default")))
        if is_missing(schema, value):
            raise TemplateFault(
                f"The Parameter ({name}) was not provided.", kind="UserParameterMissing"
            )
        result[name] = convert_value(schema, value, f"Parameter '{name}' is invalid")
    return result


def check_immutable(
    template: Template, before: Mapping[str, Any], after: Mapping[str, Any]
) -> None:
    """Raise TemplateFault if the value of an immutable parameter has changed."""
    changed = [
        name
        for name, schema in template.parameters.items()
        if schema.get("immutable") and name in before and before[name] != after[name]
    ]
    if changed:
        text = (
            f"The following parameters are immutable and may not be updated: {', '.join(changed)}"
        )
        raise TemplateFault(text, kind="ImmutableParameterModified")


def convert_value(schema: Mapping[str, Any], value: Any, path: str) -> Any:
    """Convert a value to its parameter's type and check all constraints.

    Raises:
        TemplateFault: The value has the wrong type or violates a constraint. The message reveals
            neither the value of a hidden parameter nor its length.
    """
    kind, is_hidden = str(schema["type"]), bool(schema.get("hidden"))
    typed_value = _convert_type(kind, value, path, is_hidden=is_hidden)
    for constraint in schema.get("constraints") or ():
        _check_constraint(kind, section(constraint, path), typed_value, path, is_hidden=is_hidden)
    return typed_value


def _value_fault(subject: str, reason: str, path: str, *, is_hidden: bool) -> TemplateFault:
    """Return the error for a rejected value. Only `subject` may contain the value."""
    return TemplateFault(f"{'the value' if is_hidden else subject} {reason}", path)


def _convert_type(kind: str, value: Any, path: str, *, is_hidden: bool = False) -> Any:
    match kind:
        case "string":
            if isinstance(value, (dict, list)):
                return msgspec.json.encode(value).decode()
            return str(value).lower() if isinstance(value, bool) else str(value)
        case "number":
            if isinstance(value, (int, float)) and not isinstance(value, bool):
                return value
            try:
                if not math.isfinite(float(str(value))):
                    raise ValueError
                return (
                    int(str(value))
                    if re.fullmatch(r"\s*[+-]?\d+\s*", str(value))
                    else float(str(value))
                )
            except ValueError:
                fault = _value_fault(f'"{value}"', "is not a number", path, is_hidden=is_hidden)
                raise fault from None
        case "boolean":
            text = str(value).strip().lower()
            if text not in (*TRUE, *FALSE):
                raise _value_fault(f'"{value}"', "is not a boolean", path, is_hidden=is_hidden)
            return text in TRUE
        case "comma_delimited_list":
            if isinstance(value, list) and value and all(isinstance(item, dict) for item in value):
                # Heat passes maps to a template in this form, which `Fn::MemberListToMap` reads.
                return [
                    f".member.{index}.{key}={part}"
                    for index, item in enumerate(value)
                    for key, part in item.items()
                ]
            if isinstance(value, list):
                return [item if isinstance(item, str) else str(item) for item in value]
            return [item.strip() for item in str(value).split(",")] if str(value) else []
    if isinstance(value, str) and value:  # An empty string is left unchanged.
        try:
            return decode_json(value.encode())
        except ValueError:
            raise TemplateFault("the value must be valid JSON", path) from None
    return value


def range_bounds(bounds: Mapping[str, Any], path: str) -> list[Any]:
    """Return `min` and `max` as numbers, with None for an omitted bound."""
    both = bounds.get("min"), bounds.get("max")
    return [bound if bound is None else _convert_type("number", bound, path) for bound in both]


def _step_and_offset(modulo: Mapping[str, Any], path: str) -> list[Any]:
    return [_convert_type("number", modulo[part], path) for part in ("step", "offset")]


def _check_constraint(
    kind: str, constraint: Mapping[str, Any], value: Any, path: str, *, is_hidden: bool
) -> None:
    """Raise TemplateFault if `value` violates the constraint.

    `orchestration.custom_constraints` checks `custom_constraint` separately.
    """
    description = constraint.get("description")
    items = value if isinstance(value, list) else [value]

    def refuse(subject: str, reason: str) -> TemplateFault:
        if description:
            return TemplateFault(str(description), path)
        return _value_fault(subject, reason, path, is_hidden=is_hidden)

    if (allowed := constraint.get("allowed_values")) is not None:
        item_type = "string" if kind == "comma_delimited_list" else kind
        allowed_texts = {
            str(_convert_type(item_type, allowed_value, path)) for allowed_value in allowed
        }
        for item in items:
            if str(item) not in allowed_texts and item not in allowed:
                raise refuse(f'"{item}"', f"is not an allowed value {allowed}")
    pattern = constraint.get("allowed_pattern")
    if pattern is not None and not all(matches_pattern(pattern, item, path) for item in items):
        raise refuse(f'"{value}"', f'does not match pattern "{pattern}"')
    if (bounds := constraint.get("range")) is not None:
        low, high = range_bounds(bounds, path)
        if (low is not None and value < low) or (high is not None and value > high):
            raise refuse(str(value), f"is out of range (min: {low}, max: {high})")
    if (bounds := constraint.get("length")) is not None:
        low, high = range_bounds(bounds, path)
        if not isinstance(value, str | list | dict):
            raise refuse("the value", "has no length")
        if len(value) < (low or 0) or (high is not None and len(value) > high):
            reason = "has a length that is out of range" if is_hidden else "is out of range"
            raise refuse(f"length ({len(value)})", f"{reason} (min: {low}, max: {high})")
    if modulo := constraint.get("modulo"):
        step, offset = _step_and_offset(modulo, path)
        if value % step != offset:
            raise refuse(str(value), f"is not a multiple of {step} with an offset of {offset}")
