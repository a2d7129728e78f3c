"""Validation of JSON request bodies against TypedDicts, with msgspec. Pure.

A body type is a TypedDict, so mypy checks every handler's use of the body::

    @closed
    class NoteFields(TypedDict):
        title: Annotated[str, length(1, 255)]
        pinned: NotRequired[Annotated[bool, since((2, 19))]]

msgspec checks types, required keys, lengths, ranges, patterns and `Literal` choices. It is strict:
`"true"` is not a boolean, and `True` is not an integer. This module adds the rules that msgspec
lacks for a TypedDict (`closed`, `since`, `until`, `coerce` and `check`), and reports errors in the
wording of JSON Schema, as OpenStack does. Shared field types are in `core.api.fields`.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from functools import cache
from typing import (
    Annotated,
    Any,
    Literal,
    NamedTuple,
    TypedDict,
    TypeVar,
    cast,
    get_args,
    get_type_hints,
    is_typeddict,
)

import msgspec
from msgspec import inspect

from core.api.fault import Fault
from core.api.microversion import Version

T = TypeVar("T")
Path = tuple[str | int, ...]  # Object keys and list indexes, from the outside in.

NEWEST: Version = (999, 999)
INTEGER_MAX = 2**63 - 1  # The largest value of an SQL BIGINT.
ITEMS_MAX = 10_000
ANY_KEY, ANY_VALUE = " key", "[...]"  # Path segments for an unspecified entry of a dictionary.
JSON_TYPES = {"str": "string", "int": "integer", "float": "number", "bool": "boolean"}
REASONS = (  # msgspec's messages, and their equivalents in JSON Schema.
    (r"Expected `\w+` of length >= \d+", "is too short"),
    (r"Expected `\w+` of length <= (\d+)", r"is too long (the maximum length is \1)"),
    (r"Expected `str` matching regex .*", "does not match the required pattern"),
    (r"Expected `\w+` >= (\S+)", r"is less than the minimum of \1"),
    (r"Expected `\w+` <= (\S+)", r"is greater than the maximum of \1"),
    (r"Invalid enum value (.{0,80}).*", r"\1 is not one of the allowed values"),
    (r"Expected `(.*)`, got `.*`", r"is not of type '\1'"),
)


class _Rule(NamedTuple):
    """A rule in the `extra` metadata of a field: `since`, `until`, `coerce` or `check`."""

    kind: str
    argument: Any


def closed(body_type: type[T]) -> type[T]:
    """Class decorator that makes a TypedDict reject unknown keys. Subclasses do not inherit it."""
    setattr(body_type, "rejects_unknown_keys", True)  # noqa: B010
    return body_type


def wrapped(key: str, inner: Any, *rules: msgspec.Meta, is_closed: bool = True) -> type:
    """Return the type of a body with one key, such as `{"volume": {...}}`.

    `ApiRequest.body_as(inner)` returns the value under the key, to which `rules` apply.
    """
    field = Annotated[inner, *rules] if rules else inner
    create: Any = TypedDict  # mypy supports only literal keys.
    body_type: type = create("Body", {key: field})
    setattr(body_type, "wraps", (key, inner))  # noqa: B010
    return closed(body_type) if is_closed else body_type


def length(minimum: int = 0, maximum: int | None = None) -> msgspec.Meta:
    """Limit the length of a string (in characters), a list or a dictionary."""
    return msgspec.Meta(min_length=minimum, max_length=maximum)


def between(minimum: float, maximum: float = INTEGER_MAX) -> msgspec.Meta:
    """Limit a number to an inclusive range."""
    return msgspec.Meta(ge=minimum, le=maximum)


def matches(pattern: str) -> msgspec.Meta:
    """Require a whole string to match a regular expression."""
    return msgspec.Meta(pattern=rf"\A(?:{pattern})\Z")


def since(version: Version) -> msgspec.Meta:
    """Treat a key as unknown before a microversion."""
    return _rule("since", version)


def until(version: Version) -> msgspec.Meta:
    """Treat a key as unknown from a microversion on."""
    return _rule("until", version)


def coerce(function: Callable[[Any], object]) -> msgspec.Meta:
    """Replace a value before its type is checked, for example `"3"` by `3`.

    `function` receives any JSON value. It returns a value that it cannot convert unchanged, or
    raises as described in `check`.
    """
    return _rule("coerce", function)


def check(function: Callable[[Any], object]) -> msgspec.Meta:
    """Call `function` with a value that has passed the type check.

    The function rejects the value by raising Fault, or ValueError with a reason such as "is not an
    IP address".
    """
    return _rule("check", function)


def _rule(kind: str, argument: object) -> msgspec.Meta:
    # msgspec merges the `extra` dictionaries of a field, so each rule needs its own key.
    extra: dict[Any, None] = {_Rule(kind, argument): None}
    return msgspec.Meta(extra=extra)


class InvalidField(Fault):
    """A 400 fault for one field. An API with other wording builds its message from the attributes.

    Attributes:
        path: The field's location, such as `("server", "networks", 0)`.
        reason: A predicate such as "is too short", if `kind` is `invalid`.
        kind: Whether the field has an invalid value, is missing, or is unknown.
    """

    def __init__(
        self,
        path: Path,
        reason: str = "",
        kind: Literal["invalid", "missing", "unknown"] = "invalid",
    ) -> None:
        if kind == "missing":
            message = f"'{path[-1]}' is a required property of '{path_text(path[:-1]) or 'body'}'"
        elif kind == "unknown":
            message = f"Additional properties are not allowed ('{path[-1]}' was unexpected)"
        else:
            message = f"Invalid input for field '{path_text(path)}': {reason}"
        super().__init__(400, message)
        self.path, self.reason, self.kind = path, reason, kind


def path_text(path: Path) -> str:
    """Format a path as `server.networks[0]`, in at most 200 characters."""
    text = ""
    for segment in path:
        if isinstance(segment, int):
            text += f"[{segment}]"
        else:
            text += f".{segment}" if text and segment not in {ANY_KEY, ANY_VALUE} else segment
    return text[:200]


def validate(value: object, body_type: type[T], where: str = "", version: Version = NEWEST) -> T:
    """Return a copy of a decoded JSON value, with coercions applied, if it matches `body_type`.

    Unknown keys are kept, unless their object is `closed`. `where` is the value's path in error
    messages.

    Raises:
        InvalidField: The value does not match.
    """
    walker, root = _Walker(version), (where,) if where else ()
    result: T = walker.visit(value, type_info(cast("Any", body_type)), root)
    try:
        msgspec.convert(result, body_type)
    except msgspec.ValidationError as error:
        raise _translate(str(error), root) from None
    for function, item, path in walker.checks:
        _call(function, item, path)
    return result


def _resolve_annotations(annotation: Any, seen: set[type]) -> None:
    """Evaluate the annotations of every TypedDict in a type, and store the results in its class.

    On Python 3.14, msgspec looks up the names of an inherited field in the module of the subclass.
    """
    parts = get_args(annotation)
    if is_typeddict(annotation) and annotation not in seen:
        seen.add(annotation)
        annotation.__annotations__ = hints = get_type_hints(annotation, include_extras=True)
        parts = tuple(hints.values())
    for part in parts:
        _resolve_annotations(part, seen)


@cache
def type_info(body_type: Any) -> inspect.Type:
    """Return msgspec's description of the type of a request body."""
    if sys.version_info >= (3, 14):
        _resolve_annotations(body_type, set())
    return inspect.type_info(body_type)


def _call(function: Callable[[Any], object], value: object, path: Path) -> object:
    try:
        return function(value)
    except ValueError as error:
        raise InvalidField(path, str(error)) from None


def _translate(message: str, path: Path) -> InvalidField:
    """Convert an error of msgspec, which provides the location and the reason only as text."""
    reason, at, location = message.rpartition(" - at `")
    if not at:
        reason, location = message, ""
    segments = re.findall(r"\[(\d+)\]|(\[\.{3}\]|[^.\[`]+)", location.rpartition("$")[2])
    path += tuple(int(index) if index else key for index, key in segments)
    if missing := re.fullmatch(r"Object missing required field `(.*)`", reason):
        return InvalidField((*path, missing[1]), kind="missing")
    for pattern, replacement in REASONS:
        if match := re.fullmatch(pattern, reason, re.DOTALL):
            reason = match.expand(replacement)
            break
    if reason.startswith("is not of type"):
        reason = re.sub(r"\w+", lambda word: JSON_TYPES.get(word[0], word[0]), reason)
    return InvalidField(path, reason)


def _rules(declared: inspect.Type, kind: str) -> list[Any]:
    extra = declared.extra if isinstance(declared, inspect.Metadata) else None
    return [rule.argument for rule in extra or () if rule.kind == kind]


def _member(union: inspect.UnionType, value: object) -> inspect.Type:
    """Return the member of a union whose rules apply to a value."""
    kinds: dict[type, tuple[type[inspect.Type], ...]] = {
        dict: (inspect.TypedDictType, inspect.DictType),
        list: (inspect.ListType,),
        str: (inspect.StrType, inspect.LiteralType),
        int: (inspect.IntType, inspect.FloatType),
        float: (inspect.FloatType,),
        bool: (inspect.BoolType,),
        type(None): (inspect.NoneType,),
    }
    for member in union.types:
        bare = member.type if isinstance(member, inspect.Metadata) else member
        if isinstance(bare, kinds.get(type(value), ())):
            return member
    return union.types[0]  # Its coercion may still accept the value.


class _Walker:
    """Applies the rules that precede msgspec's type check, and collects those that follow it."""

    def __init__(self, version: Version) -> None:
        self._version = version
        self.checks: list[tuple[Callable[[Any], object], object, Path]] = []

    def visit(self, value: Any, declared: inspect.Type, path: Path) -> Any:
        if isinstance(declared, inspect.Metadata):
            for function in _rules(declared, "coerce"):
                value = _call(function, value, path)
            value = self.visit(value, declared.type, path)
            self.checks += [(function, value, path) for function in _rules(declared, "check")]
        elif isinstance(declared, inspect.UnionType):
            value = self.visit(value, _member(declared, value), path)
        elif isinstance(declared, inspect.TypedDictType) and isinstance(value, dict):
            value = self._object(value, declared, path)
        elif isinstance(declared, inspect.DictType) and isinstance(value, dict):
            value = {
                self.visit(key, declared.key_type, (*path, ANY_KEY)): self.visit(
                    item, declared.value_type, (*path, key[:80])
                )
                for key, item in value.items()
            }
        elif isinstance(declared, inspect.ListType) and isinstance(value, list):
            if len(value) > ITEMS_MAX:
                raise InvalidField(path, f"has more than {ITEMS_MAX} items")
            item_type = declared.item_type
            value = [self.visit(item, item_type, (*path, n)) for n, item in enumerate(value)]
        elif isinstance(declared, inspect.StrType) and isinstance(value, str) and "\0" in value:
            raise InvalidField(path, "contains a NUL character")  # PostgreSQL cannot store it.
        elif (
            isinstance(declared, inspect.IntType) and type(value) is int and value.bit_length() > 63
        ):
            raise InvalidField(path, "is out of range")
        return value

    def _object(self, value: dict[str, Any], declared: inspect.TypedDictType, path: Path) -> Any:
        fields = {field.name: field.type for field in declared.fields}
        result = {}
        for name, item in value.items():
            field = fields.get(name)
            if field is not None and self._is_available(field):
                result[name] = self.visit(item, field, (*path, name))
            elif hasattr(declared.cls, "rejects_unknown_keys"):
                raise InvalidField((*path, name[:80]), kind="unknown")
            elif field is None:  # A key of another microversion must not reach the handler.
                result[name] = item
        return result

    def _is_available(self, field: inspect.Type) -> bool:
        return all(self._version >= first for first in _rules(field, "since")) and all(
            self._version < end for end in _rules(field, "until")
        )
