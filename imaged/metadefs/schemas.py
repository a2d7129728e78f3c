"""JSON schemas and validators for metadata definitions (`/v2/schemas/metadefs`). Pure."""

from __future__ import annotations

from typing import Any

from core.api.schema import (
    Check,
    ObjectSchema,
    any_value,
    array,
    boolean,
    choice,
    integer,
    invalid_field,
    nullable,
    text,
)
from imaged.schemas import READ_ONLY_TEXT, TEXT, TIME, Schema, closed_schema, collection

TYPES = ("array", "boolean", "integer", "number", "object", "string")
COUNT: Schema = {"$ref": "#/definitions/positiveInteger"}
COUNT_OR_0: Schema = {"$ref": "#/definitions/positiveIntegerDefault0"}
STRING_ARRAY: Schema = {"$ref": "#/definitions/stringArray"}
PROPERTIES: Schema = {"$ref": "#/definitions/property"}
PROPERTY: Schema = {
    "name": {"type": "string", "maxLength": 80},
    "title": TEXT,
    "description": TEXT,
    "operators": {"type": "array", "items": TEXT},
    "type": {"type": "string", "enum": [*TYPES, None]},
    "required": STRING_ARRAY,
    "minimum": {"type": "number"},
    "maximum": {"type": "number"},
    "maxLength": COUNT,
    "minLength": COUNT_OR_0,
    "pattern": {"type": "string", "format": "regex"},
    "enum": {"type": "array"},
    "readonly": {"type": "boolean"},
    "default": {},
    "items": {
        "type": "object",
        "properties": {
            "type": {"type": "string", "enum": [*TYPES, None]},
            "enum": {"type": "array"},
        },
    },
    "maxItems": COUNT,
    "minItems": COUNT_OR_0,
    "uniqueItems": {"type": "boolean", "default": False},
    "additionalItems": {"type": "boolean"},
}
DEFINITIONS: Schema = {
    "positiveInteger": {"type": "integer", "minimum": 0},
    "positiveIntegerDefault0": {
        "allOf": [{"$ref": "#/definitions/positiveInteger"}, {"default": 0}]
    },
    "stringArray": {"type": "array", "items": TEXT, "uniqueItems": True},
    "property": {
        "type": "object",
        "additionalProperties": {
            "type": "object",
            "required": ["title", "type"],
            "properties": PROPERTY,
        },
    },
}
ASSOCIATION: Schema = {
    "name": {"type": "string", "maxLength": 80},
    "prefix": {"type": "string", "maxLength": 80},
    "properties_target": {"type": "string", "maxLength": 80},
    "created_at": TIME,
    "updated_at": TIME,
}
OBJECT: Schema = {
    "name": {"type": "string", "maxLength": 255},
    "description": TEXT,
    "required": STRING_ARRAY,
    "properties": PROPERTIES,
    "schema": READ_ONLY_TEXT,
    "self": READ_ONLY_TEXT,
    "created_at": TIME,
    "updated_at": TIME,
}
TAG: Schema = {
    "name": {"type": "string", "maxLength": 80},
    "created_at": TIME,
    "updated_at": TIME,
}
NAMESPACE: Schema = {
    "namespace": {"type": "string", "maxLength": 80},
    "display_name": {"type": "string", "maxLength": 80},
    "description": {"type": "string", "maxLength": 500},
    "visibility": {"type": "string", "enum": ["public", "private"]},
    "protected": {"type": "boolean"},
    "owner": {"type": "string", "maxLength": 255},
    "created_at": TIME,
    "updated_at": TIME,
    "schema": READ_ONLY_TEXT,
    "self": READ_ONLY_TEXT,
    "resource_type_associations": {
        "type": "array",
        "items": {
            "type": "object",
            "properties": {"name": TEXT, "prefix": TEXT, "properties_target": TEXT},
        },
    },
    "properties": PROPERTIES,
    "objects": {
        "type": "array",
        "items": {
            "type": "object",
            "properties": {
                "name": TEXT,
                "description": TEXT,
                "required": STRING_ARRAY,
                "properties": PROPERTIES,
            },
        },
    },
    "tags": {"type": "array", "items": {"type": "object", "properties": {"name": TEXT}}},
}


def documents() -> dict[str, Schema]:
    """Return the metadata definition schemas by their path below `/v2/schemas`."""
    defined: dict[str, Any] = {"definitions": DEFINITIONS}
    namespace = closed_schema("namespace", NAMESPACE, required=["namespace"], **defined)
    object_schema = closed_schema("object", OBJECT, required=["name"], **defined)
    attribute = closed_schema("property", PROPERTY, required=["type", "title", "name"], **defined)
    listed = closed_schema("property", PROPERTY, required=["type", "title"], **defined)
    tag = closed_schema("tag", TAG, required=["name"])
    association = closed_schema("resource_type_association", ASSOCIATION, required=["name"])
    return {
        "metadefs/namespace": namespace,
        "metadefs/namespaces": collection("namespaces", namespace),
        "metadefs/object": object_schema,
        "metadefs/objects": collection("objects", object_schema),
        "metadefs/property": attribute,
        "metadefs/properties": collection("properties", listed, by_name=True),
        "metadefs/tag": tag,
        "metadefs/tags": collection("tags", tag),
        "metadefs/resource_type": association,
        "metadefs/resource_types": collection("resource_type_associations", association),
    }


def _number(value: Any, where: str) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise invalid_field(where, value, "is not of type 'number'")


_STRING_ARRAY = array(text(), unique=True)
_COUNT = integer(0)
_TYPE = nullable(choice(*TYPES))
_PROPERTY: dict[str, Check] = {
    "name": text(0, 80),
    "title": text(),
    "description": text(),
    "operators": array(text()),
    "type": _TYPE,
    "required": _STRING_ARRAY,
    "minimum": _number,
    "maximum": _number,
    "maxLength": _COUNT,
    "minLength": _COUNT,
    "pattern": text(),
    "enum": array(any_value),
    "readonly": boolean,
    "default": any_value,
    "items": ObjectSchema({"type": _TYPE, "enum": array(any_value)}),
    "maxItems": _COUNT,
    "minItems": _COUNT,
    "uniqueItems": boolean,
    "additionalItems": boolean,
}
# Names become URL path segments, so a slash would make them unreachable.
_NAME_PATTERN = r"[^/\0]+"


def _properties(value: Any, where: str) -> None:
    if not isinstance(value, dict):
        raise invalid_field(where, value, "is not of type 'object'")
    check = ObjectSchema(_PROPERTY, ["title", "type"], more=False)
    for name, attribute in value.items():
        check(attribute, f"{where}.{name}")


_OBJECT: dict[str, Check] = {
    "name": text(1, 255, pattern=_NAME_PATTERN),
    "description": nullable(text()),
    "required": _STRING_ARRAY,
    "properties": _properties,
}
_ASSOCIATION: dict[str, Check] = {
    "name": text(1, 80, pattern=_NAME_PATTERN),
    "prefix": nullable(text(0, 80)),
    "properties_target": nullable(text(0, 80)),
}
_TAG: dict[str, Check] = {"name": text(1, 80, pattern=_NAME_PATTERN)}
CHECK_PROPERTY = ObjectSchema(
    {**_PROPERTY, "name": text(1, 80, pattern=_NAME_PATTERN)}, ["name", "title", "type"], more=False
)
CHECK_OBJECT = ObjectSchema({**_OBJECT, "schema": text(), "self": text()}, ["name"], more=False)
CHECK_TAG = ObjectSchema(_TAG, ["name"], more=False)
CHECK_TAGS = ObjectSchema({"tags": array(CHECK_TAG)}, ["tags"], more=False)
CHECK_ASSOCIATION = ObjectSchema(_ASSOCIATION, ["name"], more=False)
CHECK_NAMESPACE = ObjectSchema(
    {
        "namespace": text(1, 80, pattern=_NAME_PATTERN),
        "display_name": nullable(text(0, 80)),
        "description": nullable(text(0, 500)),
        "visibility": choice("public", "private"),
        "protected": boolean,
        "owner": text(0, 255),
        "resource_type_associations": array(ObjectSchema(_ASSOCIATION, ["name"])),
        "properties": _properties,
        "objects": array(ObjectSchema(_OBJECT, ["name"])),
        "tags": array(CHECK_TAG),
    },
    ["namespace"],
    more=False,
)
