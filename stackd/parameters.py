"""Parameters of a template: their types, defaults and constraints, and the values that a stack was given. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from stackd.fault import TemplateFault
from stackd.functions import UNKNOWN
from stackd.pattern import fits
from stackd.template import Template, nearest, section

TYPES = ("string", "number", "comma_delimited_list", "json", "boolean")
PARTS = frozenset(
    {"type", "default", "description", "label", "hidden", "constraints", "immutable", "tags"}
)
CONSTRAINTS = frozenset(
    {"allowed_values", "allowed_pattern", "range", "length", "modulo"}
    | {"custom_constraint", "description"}
)
PSEUDO = ("OS::stack_name", "OS::stack_id", "OS::project_id")
TRUE, FALSE = ("t", "true", "on", "y", "yes", "1"), ("f", "false", "off", "n", "no", "0")


def checked(template: Template) -> None:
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
        for constraint in schema.get("constraints") or ():
            for part in section(constraint, place):
                if part not in CONSTRAINTS:
                    text = f'"{part}" is no constraint{nearest(part, CONSTRAINTS)}'
                    raise TemplateFault(text, place, kind="InvalidSchemaError")
        if schema.get("default") is not None:
            converted(schema, schema["default"], f"{place}.default")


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
        if value is None:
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


def _ends(span: Mapping[str, Any], place: str) -> list[Any]:
    """The least and the most, as numbers; None for one that is not said."""
    ends = span.get("min"), span.get("max")
    return [one if one is None else _typed("number", one, place) for one in ends]


def _constrain(kind: str, constraint: Mapping[str, Any], value: Any, place: str) -> None:
    """Raise TemplateFault when a value does not keep one constraint; a `custom_constraint` is for `stackd.constraints`."""
    told = constraint.get("description")
    several = value if isinstance(value, list) and "allowed_values" in constraint else [value]

    def refuse(why: str) -> TemplateFault:
        return TemplateFault(str(told or why), place)

    if (allowed := constraint.get("allowed_values")) is not None:
        own = "string" if kind in {"comma_delimited_list", "json"} else kind
        words = {str(_typed(own, one, place)) for one in allowed}
        for one in several:
            if str(one) not in words and one not in allowed:
                raise refuse(f'"{one}" is not an allowed value {allowed}')
    pattern = constraint.get("allowed_pattern")
    if pattern is not None and not fits(str(pattern), str(value), place):
        raise refuse(f'"{value}" does not match pattern "{pattern}"')
    if (span := constraint.get("range")) is not None:
        if kind != "number":
            raise TemplateFault(f"a range is no constraint of a {kind}", place)
        low, high = _ends(span, place)
        if (low is not None and value < low) or (high is not None and value > high):
            raise refuse(f"{value} is out of range (min: {low}, max: {high})")
    if (span := constraint.get("length")) is not None:
        low, high = _ends(span, place)
        if len(value) < (low or 0) or (high is not None and len(value) > high):
            raise refuse(f"length ({len(value)}) is out of range (min: {low}, max: {high})")
    if (modulo := constraint.get("modulo")) is not None and value % modulo["step"] != modulo.get(
        "offset", 0
    ):
        raise refuse(
            f"{value} is not a multiple of {modulo['step']} with an offset of {modulo.get('offset', 0)}"
        )
