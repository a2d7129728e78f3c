"""Request attributes that several resources of the Identity API share."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Annotated, Literal, TypedDict

from authd.resource import tags
from core.api.fields import NOT_EMPTY, UNIQUE, Identifier, Name
from core.api.validation import closed, length, matches
from core.json_types import JsonObject

IdText = Annotated[str, length(1, 64)]  # Unlike `Identifier`, allows any characters.
RequiredText = Annotated[str, length(1, 255)]
Interface = Literal["admin", "internal", "public"]
Tag = Annotated[str, length(1, 255), matches("[^,/]*")]
TagList = Annotated[list[Tag], length(0, tags.COUNT_MAX), UNIQUE]


@closed
class RoleReference(TypedDict, total=False):
    """A role, given by ID or by the name of a global role."""

    id: Identifier
    name: Name


RoleList = Annotated[list[Annotated[RoleReference, NOT_EMPTY]], length(0, 200)]


def extra_attributes(attributes: Mapping[str, object], reserved: Collection[str]) -> JsonObject:
    """Return the attributes for a row's `extra` column: all but `id`, `links` and `reserved`."""
    return {
        name: value
        for name, value in attributes.items()
        if name not in reserved and name not in {"id", "links"}
    }
