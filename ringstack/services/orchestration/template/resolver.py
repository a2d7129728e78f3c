"""The resolver that evaluates intrinsic functions, with its placeholders and size budget. Pure.

Values from a resource that does not exist yet are UNKNOWN, and so is everything derived from them.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from core.decoding import DECODE_ERRORS
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.hot import did_you_mean

RESULT_CHARS_MAX = 4 << 20  # Budget for the total size that resolution may generate.
STEP_CHARS = 400  # Fixed budget cost, in characters, of each function call.
DECODED_CHARS = 4  # Decoding this many JSON characters costs as much as generating one.


class Unknown:
    """Placeholder for a value that is known only once a resource exists."""

    def __repr__(self) -> str:
        return "<known later>"


UNKNOWN = Unknown()


def has_unknown(value: Any) -> bool:
    """Return True if `value` is or contains UNKNOWN."""
    if isinstance(value, dict):
        return any(map(has_unknown, value.values()))
    return any(map(has_unknown, value)) if isinstance(value, list) else value is UNKNOWN


# Takes an expression, its data and its template path. See `orchestration.template.yaql_client`.
Evaluate = Callable[[str, Any, str], Any]


class Scope(Protocol):
    """The lookups that intrinsic functions need from a template."""

    version: str
    evaluate: Evaluate

    def parameter(self, name: str) -> Any:
        """Return a parameter's value, or raise TemplateFault if it has none."""
        ...

    def reference(self, name: str) -> Any:
        """Return a resource's reference, or UNKNOWN if it does not exist yet.

        Raises:
            TemplateFault: The template has no such resource.
        """
        ...

    def attribute(self, name: str, path: Sequence[Any]) -> Any:
        """Return the resource attribute at `path`, or all attributes if `path` is empty."""
        ...

    def file(self, name: str) -> str:
        """Return the text of a file sent with the template, or raise TemplateFault."""
        ...

    def condition(self, name: str) -> bool:
        """Evaluate a named condition, or raise TemplateFault if it is invalid."""
        ...

    def facade(self, name: str) -> Any:
        """Return a setting of the parent resource that this stack implements.

        `name` is `metadata`, `deletion_policy` or `update_policy`.
        """
        ...

    def has_parameter(self, name: str) -> bool:
        """Return True if `name` belongs to a parameter and not to a resource."""
        ...

    def mapping(self, name: str) -> Any:
        """Return one of the template's mappings, or raise TemplateFault."""
        ...

    def imported(self, name: str) -> Any:
        """Return the value that another stack exports as `name`, or raise TemplateFault."""
        ...


Function = Callable[["Resolver", Any, str], Any]


class TemplateVersion(NamedTuple):
    """The functions and syntax rules of one template version.

    Attributes:
        functions: Intrinsic functions by name.
        conditions: Condition functions by name.
        is_missing: Returns True for a function name that this version lacks and must reject.
        names_in: Yields the names that a value refers to.
    """

    functions: Mapping[str, Function]
    conditions: Mapping[str, Function]
    is_missing: Callable[[str], bool]
    names_in: Callable[[Any], Iterator[str]]


class Resolver:
    """Evaluator of intrinsic functions in one scope."""

    def __init__(self, scope: Scope, version: TemplateVersion) -> None:
        self.scope = scope
        self._version = version
        self.charged_chars = 0

    def value(self, raw: Any, location: str) -> Any:
        """Return `raw` with all functions resolved, or raise TemplateFault."""
        if isinstance(raw, dict):
            function = self.function(raw, location)
            if function is not None:
                name, argument = next(iter(raw.items()))
                return self.charge_result(function(self, argument, f"{location}.{name}"), location)
            resolved_map = {
                name: self.value(item, f"{location}.{name}") for name, item in raw.items()
            }
            return {name: item for name, item in resolved_map.items() if item is not OMITTED}
        if isinstance(raw, list):
            resolved_list = [
                self.value(item, f"{location}[{index}]") for index, item in enumerate(raw)
            ]
            return [item for item in resolved_list if item is not OMITTED]
        return raw

    def value_or(self, default: Any, raw: Any, location: str) -> Any:
        """Resolve `raw` like `value`, but return `default` if a function omits the whole value."""
        resolved = self.value(raw, location)
        return default if resolved is OMITTED else resolved

    def function(self, raw: Mapping[str, Any], location: str) -> Function | None:
        """Return the function that `raw` calls, or None if it is plain data.

        Raises:
            TemplateFault: The function was removed in this template version.
        """
        if len(raw) != 1:
            return None
        name = next(iter(raw))
        if self._version.is_missing(name):
            text = (
                f'the function "{name}" is not available in template version {self.scope.version}'
            )
            raise TemplateFault(text, location)
        # A function of a later version is plain data in earlier versions.
        return self._version.functions.get(name)

    def charge_result(self, result: Any, location: str) -> Any:
        """Charge `result` to the size budget and return it.

        Functions can turn a small input into a huge output.

        Raises:
            TemplateFault: The budget is exceeded.
        """
        self.charge(STEP_CHARS + json_size(result), location)
        return result

    def charge(self, chars: int, location: str) -> None:
        """Add `chars` to the count of characters that the template's functions have generated.

        Raises:
            TemplateFault: The count exceeds `RESULT_CHARS_MAX`.
        """
        self.charged_chars += chars
        if self.charged_chars > RESULT_CHARS_MAX:
            raise TemplateFault("the template's functions produce too much data", location)

    def text(self, raw: Any, location: str) -> Any:
        """Resolve a value and convert it to a string."""
        resolved = self.value(raw, location)
        return UNKNOWN if has_unknown(resolved) else as_text(resolved, location)

    def items(self, raw: Any, location: str) -> Any:
        """Resolve a value that must be a list. Null counts as an empty list."""
        resolved = self.value(raw, location)
        if resolved is None or resolved is OMITTED:
            return []
        if resolved is not UNKNOWN and not isinstance(resolved, list):
            raise TemplateFault("expected a list", location)
        return resolved

    def evaluate_condition(self, raw: Any, location: str) -> bool:
        """Evaluate a condition: a condition name, a boolean or a condition function."""
        if isinstance(raw, bool):
            return raw
        if isinstance(raw, str):
            return self.scope.condition(raw)
        if isinstance(raw, dict) and len(raw) == 1:
            name, argument = next(iter(raw.items()))
            condition_functions = self._version.conditions
            if name in condition_functions:
                return bool(condition_functions[name](self, argument, f"{location}.{name}"))
            if name == "get_param":
                return bool(self.value(raw, location))
            text = f'"{name}" cannot be used in a condition'
            text += did_you_mean(str(name), condition_functions)
            raise TemplateFault(text, location)
        raise TemplateFault("the value is not a valid condition", location)


class Omitted:
    """Placeholder for a value that `if` or `AWS::NoValue` omits from the enclosing list or map."""


OMITTED = Omitted()


def as_text(value: Any, location: str) -> str:
    """Convert a value to a string, or raise TemplateFault if that is impossible."""
    if value is None or value is OMITTED:
        return ""
    if isinstance(value, str):
        return value
    if isinstance(value, (bool, int, float)):
        return str(value)
    if isinstance(value, (dict, list)):
        # YAML allows keys that cannot be sorted together, and values that JSON lacks.
        with contextlib.suppress(TypeError):
            return json.dumps(value, sort_keys=True)
    raise TemplateFault("the value cannot be converted to a string", location)


def arguments(value: Any, location: str, *names: str, optional: Sequence[str] = ()) -> list[Any]:
    """Return a function's named arguments in order, without resolving them.

    Raises:
        TemplateFault: An argument is missing or unknown.
    """
    if not isinstance(value, dict):
        raise TemplateFault(f"expected a map with the keys {', '.join(names)}", location)
    for name in value:
        if name not in names and name not in optional:
            raise TemplateFault(
                f'"{name}" is not one of {", ".join((*names, *optional))}', location
            )
    missing = [name for name in names if name not in value]
    if missing:
        raise TemplateFault(f'"{missing[0]}" is missing', location)
    return [value.get(name) for name in (*names, *optional)]


def json_size(value: Any) -> int:
    """Estimate the JSON size of `value`, counting shared parts at each occurrence."""
    pending, size = [value], 0
    while pending and size <= RESULT_CHARS_MAX:
        item = pending.pop()
        size += 1 + (len(item) if isinstance(item, str) else 0)
        if isinstance(item, dict):
            pending += (*item, *item.values())
        elif isinstance(item, list):
            pending += item
    return size


def value_at_path(value: Any, path: Sequence[Any], count: Callable[[int, str], None]) -> Any:
    """Return the part of `value` at a path of keys and indexes, or None.

    Strings on the path are decoded as JSON, and the cost is charged to `count` (see
    `Resolver.charge`).
    """
    for step in path:
        if value is UNKNOWN:
            return UNKNOWN
        if isinstance(value, str):
            count(len(value) // DECODED_CHARS, str(step))
            try:
                value = msgspec.json.decode(value)
            except DECODE_ERRORS:
                return None
        value = _child(value, step)
    return value


def _child(value: Any, step: Any) -> Any:
    """Return the item at a key or index, or None if there is none."""
    if isinstance(value, dict):
        return value.get(step) if isinstance(step, Hashable) else None
    if not isinstance(value, list) or not isinstance(step, int | float | str):
        return None
    try:
        return value[int(step)]
    except (IndexError, ValueError):
        return None
