"""Parameters of a template: their types, defaults and constraints, and the values that a stack was given. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from stackd.cloudformation.template import AMAZON, VERSIONS
from stackd.fault import TemplateFault
from stackd.template.functions import UNKNOWN
from stackd.template.hot import Template, nearest, section
from stackd.template.pattern import fits

TYPES = ("string", "number", "comma_delimited_list", "json", "boolean")
PARTS = frozenset(
    {"type", "default", "description", "label", "hidden", "constraints", "immutable", "tags"}
)
CONSTRAINTS = {  # with the types that may have them
    "allowed_values": ("string", "number", "comma_delimited_list", "boolean"),
    "allowed_pattern": ("string",),
    "range": ("number",),
    "length": ("string", "comma_delimited_list", "json"),
    "modulo": ("number",),
    **dict.fromkeys(("custom_constraint", "description"), TYPES),
}
PSEUDO = ("OS::stack_name", "OS::stack_id", "OS::project_id")
TRUE, FALSE = ("t", "true", "on", "y", "yes", "1"), ("f", "false", "off", "n", "no", "0")


def checked(template: Template, defaults: Collection[str] = ()) -> None:
    """Raise TemplateFault for a parameter that is not declared as it must be."""
    for name, schema in template.parameters.items():
        place = f"parameters.{name}"
        kind = schema.get("type")
        if kind not in TYPES:
            raise TemplateFault(f'"{kind}" is none of the types {", ".join(TYPES)}', place)
        for part in schema:
            if part not in PARTS:
                text = f'"{part}" is not a part of a parameter{nearest(part, PARTS)}'
                raise TemplateFault(text, place, kind="InvalidSchemaError")
        for part in ("constraints", "tags"):
            if not isinstance(schema.get(part) or [], list):
                raise TemplateFault(f"{part} must be a list", place, kind="InvalidSchemaError")
        for constraint in schema.get("constraints") or ():
            if not section(constraint, place).keys() - {"description"}:
                raise TemplateFault("No constraint expressed", place, kind="InvalidSchemaError")
            for part, given in constraint.items():
                if why := _against(template, kind, part, given, place):
                    raise TemplateFault(why, place, kind="InvalidSchemaError")
        # one of the environment takes its place
        if name not in defaults and not is_missing(schema, schema.get("default")):
            converted(schema, schema["default"], f"{place}.default")


def _against(template: Template, kind: str, part: str, given: Any, place: str) -> str:
    """What is wrong in a part of a constraint, whatever the value is; empty when nothing is. Raises TemplateFault."""
    if part not in CONSTRAINTS:
        return f'"{part}" is no constraint{nearest(part, CONSTRAINTS)}'
    is_of_items = (kind, part) == ("comma_delimited_list", "allowed_pattern")  # Amazon has that
    if kind not in CONSTRAINTS[part] and not (is_of_items and template.version == VERSIONS[AMAZON]):
        return f"{part} is no constraint of a {kind}"
    match part:
        case "allowed_values" if not isinstance(given, list):
            return "allowed_values must be a list"
        case "allowed_pattern" if not isinstance(given, str):
            return "allowed_pattern must be a text"
        case "range" | "length":
            found = [one for one in ends(section(given, place), place) if one is not None]
            if not found or section(given, place).keys() - {"min", "max"}:
                return f"a {part} has a min, a max or both, and nothing else"
            if part == "length" and any(one % 1 for one in found):
                return "a length is a whole number"
        case "modulo":
            if section(given, place).keys() != {"step", "offset"} or any(
                one % 1 for one in _steps(given, place)
            ):
                return "a modulo has a step and an offset, both whole numbers, and nothing else"
            step, offset = _steps(given, place)
            if not step or offset % step != offset:
                return "the offset must be from 0 to before the step"
    return ""


def is_missing(schema: Mapping[str, Any], value: Any) -> bool:
    """Whether a parameter with this value has none; some templates give a number the default "" to say so."""
    return value is None or (schema.get("type"), value, schema.get("default")) == ("number", "", "")


def values(
    template: Template,
    given: Mapping[str, Any],
    defaults: Mapping[str, Any],
    unknown: Collection[str] = (),
) -> dict[str, Any]:
    """The value of each parameter, in its own type. Raises TemplateFault for unknown, missing and wrong ones.

    `defaults` are those of an environment (`parameter_defaults`): names that the template does not have are nothing to it.
    """
    others = sorted(given.keys() - template.parameters.keys())
    if others:
        text = f"The Parameter ({others[0]}) was not defined in template.{nearest(others[0], template.parameters)}"
        raise TemplateFault(text, kind="UnknownUserParameter")
    found: dict[str, Any] = {}
    for name, schema in template.parameters.items():
        if name in unknown:
            found[name] = UNKNOWN
            continue
        value = given.get(name, defaults.get(name, schema.get("default")))
        if is_missing(schema, value):
            raise TemplateFault(
                f"The Parameter ({name}) was not provided.", kind="UserParameterMissing"
            )
        found[name] = converted(schema, value, f"Parameter '{name}' is invalid")
    return found


def check_immutable(
    template: Template, before: Mapping[str, Any], after: Mapping[str, Any]
) -> None:
    """Raise TemplateFault when a parameter that may not change has another value than before."""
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


def converted(schema: Mapping[str, Any], value: Any, place: str) -> Any:
    """A value in the type of its parameter, if it keeps all constraints. Raises TemplateFault."""
    found = _typed(str(schema["type"]), value, place)
    for constraint in schema.get("constraints") or ():
        _constrain(str(schema["type"]), section(constraint, place), found, place)
    return found


def _typed(kind: str, value: Any, place: str) -> Any:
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
                raise TemplateFault(f'"{value}" is not a number', place) from None
        case "boolean":
            told = str(value).strip().lower()
            if told not in (*TRUE, *FALSE):
                raise TemplateFault(f'"{value}" is not a boolean', place)
            return told in TRUE
        case "comma_delimited_list":
            if isinstance(value, list):
                return [one if isinstance(one, str) else str(one) for one in value]
            return [one.strip() for one in str(value).split(",")] if str(value) else []
    if isinstance(value, str) and value:  # an empty one stays as it is
        try:
            return msgspec.json.decode(value)
        except msgspec.MsgspecError:
            raise TemplateFault("the value must be valid JSON", place) from None
    return value


def ends(span: Mapping[str, Any], place: str) -> list[Any]:
    """The least and the most, as numbers; None for one that is not said."""
    both = span.get("min"), span.get("max")
    return [one if one is None else _typed("number", one, place) for one in both]


def _steps(modulo: Mapping[str, Any], place: str) -> list[Any]:
    return [_typed("number", modulo[part], place) for part in ("step", "offset")]


def _constrain(kind: str, constraint: Mapping[str, Any], value: Any, place: str) -> None:
    """Raise TemplateFault when a value does not keep one constraint; a `custom_constraint` is for `stackd.custom_constraints`."""
    told = constraint.get("description")
    several = value if isinstance(value, list) else [value]

    def refuse(why: str) -> TemplateFault:
        return TemplateFault(str(told or why), place)

    if (allowed := constraint.get("allowed_values")) is not None:
        own = "string" if kind == "comma_delimited_list" else kind
        words = {str(_typed(own, one, place)) for one in allowed}
        for one in several:
            if str(one) not in words and one not in allowed:
                raise refuse(f'"{one}" is not an allowed value {allowed}')
    pattern = constraint.get("allowed_pattern")
    if pattern is not None and not all(fits(pattern, one, place) for one in several):
        raise refuse(f'"{value}" does not match pattern "{pattern}"')
    if (span := constraint.get("range")) is not None:
        low, high = ends(span, place)
        if (low is not None and value < low) or (high is not None and value > high):
            raise refuse(f"{value} is out of range (min: {low}, max: {high})")
    if (span := constraint.get("length")) is not None:
        low, high = ends(span, place)
        if len(value) < (low or 0) or (high is not None and len(value) > high):
            raise refuse(f"length ({len(value)}) is out of range (min: {low}, max: {high})")
    if modulo := constraint.get("modulo"):
        step, offset = _steps(modulo, place)
        if value % step != offset:
            raise refuse(f"{value} is not a multiple of {step} with an offset of {offset}")
