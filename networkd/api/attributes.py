"""Decoding of resource attributes, with Neutron's error messages. Pure.

A TypedDict describes the values of a new resource. A key is `NotRequired` if the handler chooses
its value. The client must send every other key, unless the key is annotated with a `Default`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import (
    Annotated,
    Any,
    Generic,
    NotRequired,
    TypedDict,
    TypeVar,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from core.api.fault import Fault
from core.api.fields import UNIQUE, ShortText
from core.api.validation import InvalidField, coerce, length, path_text, validate
from core.sql.table import Partial
from networkd.fault import NetworkFault, malformed
from networkd.fields import Array, LongLine

T = TypeVar("T")

CREATE_ONLY, UPDATE_ONLY = "create only", "update only"  # Annotations for an attribute.
STANDARD_READ_ONLY = (
    "id",
    "project_id",
    "tenant_id",
    "created_at",
    "updated_at",
    "revision_number",
)
TAGS_MAX = 50


@dataclass(frozen=True, eq=False)
class Default:
    """Annotation with the value of an attribute that a create request omits."""

    value: object


def _sorted_tags(value: object) -> object:
    """Sort a list of tags, because clients compare tag lists."""
    return sorted(value, key=str) if isinstance(value, list) else value


TagList = Annotated[Array[LongLine], length(0, TAGS_MAX), UNIQUE, coerce(_sorted_tags)]


class Values(TypedDict):
    """The values that every new resource has."""

    project_id: str  # Not an attribute: see `networkd.api.resource.pop_owner_project`.
    description: Annotated[ShortText, Default("")]


class TaggedValues(Values):
    """The values of a new resource that has tags."""

    tags: Annotated[TagList, Default([]), CREATE_ONLY]


class NamedValues(TaggedValues):
    """The values of a new resource that has a name and tags."""

    name: Annotated[ShortText, Default("")]


V = TypeVar("V", bound=Values)


def parse_value(value: object, value_type: type[T], name: str) -> T:
    """Return the normalised value of the attribute `name`, or raise a 400 NetworkFault."""
    try:
        return validate(value, value_type, name)
    except NetworkFault:
        raise
    except Fault as fault:
        reason = fault.message
        if isinstance(fault, InvalidField) and fault.kind == "invalid":
            subject = repr(value)[:120] if fault.path == (name,) else path_text(fault.path)
            reason = f"{subject} {fault.reason}"
        raise malformed(f"Invalid input for {name}. Reason: {reason}.") from None


class Attributes(Generic[V]):
    """The attributes of one resource type.

    Attributes:
        names: The names of all attributes, including those in `read_only`.
        updatable: The names of the attributes that an update may set.
        defaults: The values of the `Default` annotations, by attribute name.
    """

    def __init__(self, values_type: type[V], *read_only: str) -> None:
        self._types: dict[str, Any] = {}
        self._required: list[str] = []
        self._creatable: set[str] = set()
        self.updatable: set[str] = set()
        self.defaults: dict[str, object] = {}
        for name, hint in get_type_hints(values_type, include_extras=True).items():
            if name == "project_id":
                continue
            is_optional = get_origin(hint) is NotRequired
            self._types[name] = get_args(hint)[0] if is_optional else hint
            annotations = getattr(self._types[name], "__metadata__", ())
            for annotation in annotations:
                if isinstance(annotation, Default):
                    self.defaults[name] = annotation.value
            if not is_optional and name not in self.defaults:
                self._required.append(name)
            if UPDATE_ONLY not in annotations:
                self._creatable.add(name)
            if CREATE_ONLY not in annotations:
                self.updatable.add(name)
        self.names = (*self._types, *read_only)

    def decode_new(self, body: Mapping[str, object], project_id: str) -> V:
        """Return the values of a new resource, with defaults.

        Raises:
            Fault: 400 for an attribute that is unknown, invalid, read-only or missing.
        """
        values = self._decode(body, new=True)
        for name in self._required:
            if name not in values:
                raise malformed(
                    f"Failed to parse request. Required attribute '{name}' not specified"
                )
        return cast("V", {**self.defaults, **values, "project_id": project_id})

    def decode_changes(self, body: Mapping[str, object]) -> Partial[V]:
        """Return the values that an update sets.

        Raises:
            Fault: 400 for an attribute that is unknown, invalid or read-only.
        """
        return self._decode(body, new=False)

    def _decode(self, body: Mapping[str, object], *, new: bool) -> Partial[V]:
        if unknown := sorted(set(body).difference(self.names)):
            raise malformed(f"Unrecognized attribute(s) '{', '.join(unknown)[:200]}'")
        values = {}
        for name, value in body.items():
            if name not in (self._creatable if new else self.updatable):
                raise malformed(
                    f"Attribute '{name}' not allowed in POST"
                    if new
                    else f"Cannot update read-only attribute {name}"
                )
            values[name] = parse_value(value, self._types[name], name)
        return values
