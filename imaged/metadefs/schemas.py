"""JSON schemas of metadata definitions (`/v2/schemas/metadefs`). Pure."""

from __future__ import annotations

from typing import Any, get_args

from imaged.metadefs.bodies import PropertyType
from imaged.schemas import READ_ONLY_TEXT, TEXT, TIME, Schema, closed_schema, collection

TYPES = get_args(PropertyType)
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
TAG: Schema = {"name": {"type": "string", "maxLength": 80}, "created_at": TIME, "updated_at": TIME}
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
