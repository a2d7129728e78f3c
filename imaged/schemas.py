"""JSON schemas served at `/v2/schemas`, from which clients build their models. Pure."""

from __future__ import annotations

from typing import Any

from imaged.attributes import CONTAINER_FORMATS, DISK_FORMATS, UUID, VISIBILITIES

Schema = dict[str, Any]
TEXT: Schema = {"type": "string"}
READ_ONLY_TEXT: Schema = {"type": "string", "readOnly": True}
TIME: Schema = {**READ_ONLY_TEXT, "format": "date-time"}
ID: Schema = {"type": "string", "pattern": f"^{UUID}$"}
STATUSES = (
    "queued",
    "saving",
    "active",
    "killed",
    "deleted",
    "uploading",
    "importing",
    "pending_delete",
    "deactivated",
)


def _with_description(schema: Schema, description: str) -> Schema:
    return {**schema, "description": description}


def _text(description: str, max_length: int | None = None) -> Schema:
    return {**TEXT, "description": description, **({"maxLength": max_length} if max_length else {})}


def _nullable(
    kind: str, description: str, max_length: int | None = None, *, writable: bool = True
) -> Schema:
    bound = {"maxLength": max_length} if max_length else {}
    return {
        "type": ["null", kind],
        "description": description,
        **bound,
        **({} if writable else {"readOnly": True}),
    }


IMAGE: Schema = {
    "id": _with_description(ID, "An identifier for the image"),
    "name": _nullable("string", "Descriptive name for the image", 255),
    "status": {**READ_ONLY_TEXT, "description": "Status of the image", "enum": list(STATUSES)},
    "visibility": {
        **TEXT,
        "description": "Scope of image accessibility",
        "enum": list(VISIBILITIES),
    },
    "protected": {"type": "boolean", "description": "If true, image will not be deletable."},
    "os_hidden": {
        "type": "boolean",
        "description": "If true, image will not appear in default image list response.",
    },
    "checksum": _nullable("string", "md5 hash of image contents.", 32, writable=False),
    "os_hash_algo": _nullable("string", "Algorithm of os_hash_value", 64, writable=False),
    "os_hash_value": _nullable("string", "Hexdigest of the image contents", 128, writable=False),
    "owner": _nullable("string", "Owner of the image", 255),
    "size": _nullable("integer", "Size of image file in bytes", writable=False),
    "virtual_size": _nullable("integer", "Virtual size of image in bytes", writable=False),
    "container_format": {
        **_nullable("string", "Format of the container"),
        "enum": [None, *CONTAINER_FORMATS],
    },
    "disk_format": {**_nullable("string", "Format of the disk"), "enum": [None, *DISK_FORMATS]},
    "created_at": _with_description(READ_ONLY_TEXT, "Date and time of image registration"),
    "updated_at": _with_description(READ_ONLY_TEXT, "Date and time of the last image modification"),
    "tags": {
        "type": "array",
        "description": "List of strings related to the image",
        "items": {"type": "string", "maxLength": 255},
    },
    "direct_url": _with_description(
        READ_ONLY_TEXT, "URL to access the image file kept in external store"
    ),
    "min_ram": {"type": "integer", "description": "Amount of ram (in MB) required to boot image."},
    "min_disk": {
        "type": "integer",
        "description": "Amount of disk space (in GB) required to boot image.",
    },
    "self": _with_description(READ_ONLY_TEXT, "An image self url"),
    "file": _with_description(READ_ONLY_TEXT, "An image file url"),
    "stores": _with_description(READ_ONLY_TEXT, "Store in which image data resides."),
    "schema": _with_description(READ_ONLY_TEXT, "An image schema url"),
    "locations": {
        "type": "array",
        "description": "A set of URLs to access the image file kept in external store",
        "items": {
            "type": "object",
            "properties": {
                "url": {"type": "string", "maxLength": 255},
                "metadata": {"type": "object"},
                "validation_data": {
                    "type": "object",
                    "writeOnly": True,
                    "additionalProperties": False,
                    "properties": {
                        "checksum": {"type": "string", "minLength": 32, "maxLength": 32},
                        "os_hash_algo": {"type": "string", "maxLength": 64},
                        "os_hash_value": {"type": "string", "maxLength": 128},
                    },
                    "required": ["os_hash_algo", "os_hash_value"],
                },
            },
            "required": ["url", "metadata"],
        },
    },
}
MEMBER: Schema = {
    "member_id": _text("An identifier for the image member (tenantId)"),
    "image_id": _with_description(ID, "An identifier for the image"),
    "created_at": _text("Date and time of image member creation"),
    "updated_at": _text("Date and time of last modification of image member"),
    "status": {
        **_text("The status of this image member"),
        "enum": ["pending", "accepted", "rejected"],
    },
    "schema": READ_ONLY_TEXT,
}
TASK_STUB: Schema = {
    "id": _with_description(ID, "An identifier for the task"),
    "type": {
        **_text("The type of task represented by this content"),
        "enum": ["import", "api_image_import", "location_import"],
    },
    "status": {
        **_text("The current status of this task"),
        "enum": ["pending", "processing", "success", "failure"],
    },
    "owner": _text("An identifier for the owner of this task"),
    "image_id": _text("Image associated with the task"),
    "request_id": _text("Human-readable informative request-id"),
    "user_id": _text("User associated with the task"),
    "expires_at": _nullable("string", "Datetime when this resource would be subject to removal"),
    "created_at": _text("Datetime when this resource was created"),
    "updated_at": _text("Datetime when this resource was updated"),
    "self": READ_ONLY_TEXT,
    "schema": READ_ONLY_TEXT,
}
TASK: Schema = {
    **TASK_STUB,
    "input": _nullable("object", "The parameters required by task, JSON blob"),
    "result": _nullable("object", "The result of current task, JSON blob"),
    "message": _text("Human-readable informative message, usually on failure"),
}
LINKS = [
    {"rel": "self", "href": "{self}"},
    {"rel": "enclosure", "href": "{file}"},
    {"rel": "describedby", "href": "{schema}"},
]
COLLECTION_LINKS = [
    {"rel": "first", "href": "{first}"},
    {"rel": "next", "href": "{next}"},
    {"rel": "describedby", "href": "{schema}"},
]


def closed_schema(name: str, properties: Schema, **more: Any) -> Schema:
    """Return a schema document that forbids additional properties."""
    return {"name": name, "properties": properties, "additionalProperties": False, **more}


def collection(name: str, item: Schema, *, by_name: bool = False) -> Schema:
    """Return the schema of a list of items, or of a dictionary if `by_name` is set."""
    definitions = {"definitions": item["definitions"]} if "definitions" in item else {}
    item = {key: value for key, value in item.items() if key != "definitions"}
    container = (
        {"type": "object", "additionalProperties": item}
        if by_name
        else {"type": "array", "items": item}
    )
    properties = {name: container, "first": TEXT, "next": TEXT, "schema": TEXT}
    return {"name": name, "properties": properties, "links": COLLECTION_LINKS, **definitions}


def image() -> Schema:
    """Return the image schema, in which additional properties must be strings."""
    return {
        "name": "image",
        "properties": IMAGE,
        "additionalProperties": {"type": "string"},
        "links": LINKS,
    }


def documents() -> dict[str, Schema]:
    """Return the image, member and task schemas by their path below `/v2/schemas`."""
    member, task = closed_schema("member", MEMBER), closed_schema("task", TASK)
    return {
        "image": image(),
        "images": collection("images", image()),
        "member": member,
        "members": collection("members", member),
        "task": task,
        "tasks": collection("tasks", closed_schema("task", TASK_STUB)),
    }
