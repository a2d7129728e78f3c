"""Request bodies of the metadata definition API, as published in `schemas`. Pure."""

from __future__ import annotations

from typing import Annotated, Any, Literal, Required, TypedDict

from core.api.fields import UNIQUE, ShortText
from core.api.validation import between, closed, length, matches

PropertyType = Literal["array", "boolean", "integer", "number", "object", "string"]
Count = Annotated[int, between(0)]
Label = Annotated[str, length(0, 80)]
# Names become URL path segments, so a slash would make them unreachable.
SEGMENT = matches("[^/]+")
Name = Annotated[str, length(1, 80), SEGMENT]


class DefinitionBody(TypedDict):
    """Any definition: an object, a property or a tag."""

    name: str


class ItemSpec(TypedDict, total=False):
    """The items of an array property."""

    type: PropertyType | None
    enum: list[Any]


class _PropertyKeywords(TypedDict, total=False):
    title: Required[str]
    type: Required[PropertyType | None]
    description: str
    operators: list[str]
    required: Annotated[list[str], UNIQUE]
    minimum: float
    maximum: float
    maxLength: Count
    minLength: Count
    pattern: str
    enum: list[Any]
    readonly: bool
    default: Any
    items: ItemSpec
    maxItems: Count
    minItems: Count
    uniqueItems: bool
    additionalItems: bool


@closed
class PropertySpec(_PropertyKeywords, total=False):
    """A property inside a namespace or an object, where its key names it."""

    name: Label


@closed
class PropertyBody(_PropertyKeywords):
    """A request to create or replace a property."""

    name: Name


class ObjectSpec(TypedDict, total=False):
    """An object inside a namespace."""

    name: Required[Annotated[str, length(1, 255), SEGMENT]]
    description: str | None
    required: Annotated[list[str], UNIQUE]
    properties: dict[str, PropertySpec]


@closed
class ObjectBody(ObjectSpec):
    """A request to create or replace an object."""


class AssociationSpec(TypedDict, total=False):
    """A resource type association inside a namespace."""

    name: Required[Name]
    prefix: Label | None
    properties_target: Label | None


@closed
class AssociationBody(AssociationSpec):
    """A request to associate a namespace with a resource type."""


@closed
class TagBody(TypedDict):
    """A tag."""

    name: Name


@closed
class TagsBody(TypedDict):
    """A request to add or replace several tags."""

    tags: list[TagBody]


@closed
class NamespaceBody(TypedDict, total=False):
    """A request to create or replace a namespace."""

    namespace: Required[Name]
    display_name: Label | None
    description: Annotated[str, length(0, 500)] | None
    visibility: Literal["public", "private"]
    protected: bool
    owner: ShortText
    resource_type_associations: list[AssociationSpec]
    properties: dict[str, PropertySpec]
    objects: list[ObjectSpec]
    tags: list[TagBody]
