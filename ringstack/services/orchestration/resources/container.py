"""`OS::Swift::Container` and `AWS::S3::Bucket` resource types.

A stack never changes or deletes a container that already existed. A container that a resource
creates is marked in its metadata.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, ClassVar
from urllib.parse import quote, urlsplit

from core.errors import NotFound, Refused
from core.http.client import Reply
from ringstack.services.orchestration.containers import account_of, path_of
from ringstack.services.orchestration.db.stacks import ADOPT, CHECK
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import bucket_notifications
from ringstack.services.orchestration.resources.aws.common import (
    Translated,
    validate_map,
    with_account_number,
)
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
    not_implemented,
)
from ringstack.services.orchestration.resources.queue_resource import record_dropped
from ringstack.services.orchestration.template.hot import section
from ringstack.services.orchestration.template.resolver import UNKNOWN

META = "X-Container-Meta-"
OWNER_HEADER = f"{META}Stack-Resource"
ACLS = ("X-Container-Read", "X-Container-Write")
METADATA_KEY = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,99}")  # Valid metadata key.
SINGLE_LINE = re.compile(r"[^\x00-\x1f\x7f]*")
# Excludes secrets, because read-only users can see attributes.
VISIBLE_HEADERS = re.compile(r"x-container-(?!meta-temp-url-key|sync-key).*")
BUCKET_NAME = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
OBJECTS_MAX = 1000  # Objects deleted per reconcile pass.


class Container(ResourceType):
    """OS::Swift::Container: an object store container."""

    properties: ClassVar = {
        "name": Property(change=REPLACE),
        "X-Container-Read": Property(change=IN_PLACE),
        "X-Container-Write": Property(change=IN_PLACE),
        "X-Container-Meta": Property("map", default={}, change=IN_PLACE),
        "PurgeOnDelete": Property("boolean", default=False, change=IN_PLACE),
        **not_implemented("X-Account-Meta"),
    }
    attributes: ClassVar = {
        "DomainName": "The host of the container.",
        "RootURL": "The URL of the container.",
        "WebsiteURL": "The URL of the container.",
        "ObjectCount": "The number of objects at the last stack change.",
        "BytesUsed": "The total size of the objects at the last stack change.",
        "HeadContainer": "The container's headers at the last stack change.",
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including the name and the header values."""
        validated = super().validate_properties(values, location)
        name = validated["name"]
        if name not in {None, UNKNOWN} and (not name or "/" in name or len(name.encode()) > 256):
            raise TemplateFault(
                "a container name must be 1 to 256 bytes long and must not contain /", location
            )
        meta = validated["X-Container-Meta"]
        for key, value in section(meta, location).items() if isinstance(meta, dict) else ():
            if not METADATA_KEY.fullmatch(key) or f"{META}{key}".lower() == OWNER_HEADER.lower():
                raise TemplateFault(f"{key[:80]!r} is not a valid metadata key", location)
            _check_line(value, f"{location}.X-Container-Meta.{key}")
        for header in ACLS:
            _check_line(validated[header], f"{location}.{header}")
        return validated

    async def create(self, context: ResourceContext) -> str:
        """Return the container's name. `check_create_complete` creates the container."""
        context.data["mark"] = context.row["id"]
        return str(context.properties["name"] or _generated_name(context))

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Record the metadata keys that the template dropped.

        `check_create_complete` removes these keys.
        """
        del changed
        before = context.row["properties"].get("X-Container-Meta") or {}
        context.data["dropped"] = sorted(
            before.keys() - context.properties["X-Container-Meta"].keys()
        )

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Create or update the container.

        Raises:
            Refused: A container with this name exists and does not belong to this resource.
        """
        head, values = await _request(context, "HEAD"), context.properties
        headers = {f"X-Remove-Container-Meta-{key}": "x" for key in context.data.get("dropped", ())}
        headers |= {
            f"{META}{name}": _header_value(value)
            for name, value in values["X-Container-Meta"].items()
        }
        headers |= {name: _header_value(values[name] or "") for name in ACLS}
        headers[OWNER_HEADER] = context.data["mark"]
        if head.status != 404 and _was_created_by_resource(context, head):
            return (await _request(context, "POST", headers=headers)).status < 300
        if head.status == 404 and context.row["action"] == ADOPT:
            raise NotFound("NotFound", f"Cannot adopt container {context.id}: it does not exist.")
        if head.status == 404:
            # If another client creates it first, the container belongs to that client.
            headers["If-None-Match"] = "*"
            if (await _request(context, "PUT", headers=headers)).status == 201:
                return True
        raise Refused("Exists", f"container {context.id} already exists")

    async def check_action_complete(self, context: ResourceContext, action: str) -> bool:
        """Return True. On a check action, raise Refused if the container is missing."""
        if action == CHECK and (await _request(context, "HEAD")).status == 404:
            raise Refused("Gone", f"there is no container {context.id}")
        return True

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Raise NotFound if the container no longer exists."""
        if (await _request(context, "HEAD")).status == 404:
            raise NotFound("NotFound", f"there is no container {context.id}")
        return {}

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Delete the container, purging its objects first if `PurgeOnDelete` is set.

        Raises:
            Refused: The container is not empty and `PurgeOnDelete` is not set.
        """
        head = await _request(context, "HEAD")
        if head.status == 404 or not _was_created_by_resource(context, head):
            return True
        if (await _request(context, "DELETE")).status != 409:
            return True
        if not context.properties["PurgeOnDelete"]:
            raise Refused("NotEmpty", f"container {context.id} is not empty")
        listing = (await _request(context, "GET", f"?format=json&limit={OBJECTS_MAX}")).json() or []
        lines = [f"/{path_of(context.id)}/{quote(entry['name'], safe='')}" for entry in listing]
        headers = {"Content-Type": "text/plain", "Accept": "application/json"}
        store = context.service.containers
        await store.request(
            context.stack, "POST", "?bulk-delete", "\n".join(lines).encode(), headers
        )
        return False

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the container's URLs, usage and headers."""
        url = context.service.containers.url
        root = f"{url}/v1/{account_of(context.stack)}/{path_of(context.id)}"
        head = (await _request(context, "HEAD")).headers
        visible_headers = {
            name: value for name, value in head.items() if VISIBLE_HEADERS.fullmatch(name)
        }
        return {
            "DomainName": urlsplit(url).hostname,
            "RootURL": root,
            "WebsiteURL": root,
            "ObjectCount": visible_headers.get("x-container-object-count"),
            "BytesUsed": visible_headers.get("x-container-bytes-used"),
            "HeadContainer": visible_headers,
        }


async def _request(context: ResourceContext, method: str, query: str = "", **options: Any) -> Reply:
    path = path_of(context.id) + query
    return await context.service.containers.request(context.stack, method, path, **options)


def _generated_name(context: ResourceContext) -> str:
    """Generate a name that is also valid in S3: up to 63 of a-z, 0-9 and hyphens."""
    suffix = context.row["id"].replace("-", "")[:12]
    name = f"{context.stack['name'][:24]}-{context.row['name'][:24]}-{suffix}"
    return re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")


def _was_created_by_resource(context: ResourceContext, head: Reply) -> bool:
    """Return True if this stack resource created the container.

    Either the container has the resource's unique generated name, or its `OWNER_HEADER` equals the
    `mark` in the resource data. The mark survives abandoning and adopting the stack.
    """
    mark = context.data.get("mark")
    return context.id == _generated_name(context) or (
        mark is not None and head.headers.get(OWNER_HEADER.lower()) == mark
    )


def _check_line(value: Any, location: str) -> None:
    if value is not UNKNOWN and not SINGLE_LINE.fullmatch(str(value)):
        raise TemplateFault("the value must be a single line of text", location)


def _header_value(value: Any) -> str:
    """Encode a value as UTF-8 for use in an HTTP header."""
    return str(value).encode().decode("latin-1")


# Bucket settings that are accepted because they match the default behaviour: property -> part ->
# value.
DEFAULT_SETTINGS: Mapping[str, Mapping[str, Any]] = {
    "VersioningConfiguration": {"Status": "Suspended"},
}
ACCESS_BLOCK = "PublicAccessBlockConfiguration"
BLOCK_FLAGS = ("BlockPublicAcls", "BlockPublicPolicy", "IgnorePublicAcls", "RestrictPublicBuckets")


def _access_block_xml(flags: Mapping[str, Any]) -> str:
    elements = (
        f"<{name}>{'true' if flags.get(name) else 'false'}</{name}>" for name in BLOCK_FLAGS
    )
    return f"<{ACCESS_BLOCK}>{''.join(elements)}</{ACCESS_BLOCK}>" if flags else ""


class Bucket(Translated):
    """AWS::S3::Bucket: a private bucket that only its project can read."""

    native = Container()
    properties: ClassVar = {
        "BucketName": Property(change=REPLACE),
        "AccessControl": Property(allowed=("Private",), change=IN_PLACE),
        **{name: Property("map", change=IN_PLACE) for name in DEFAULT_SETTINGS},
        ACCESS_BLOCK: Property(
            "map", parts=dict.fromkeys(BLOCK_FLAGS, Property("boolean")), change=IN_PLACE
        ),
        bucket_notifications.NAME: bucket_notifications.SCHEMA,
    }
    attributes: ClassVar = {
        "Arn": "The ARN of the bucket.",
        "DomainName": "The host of the bucket.",
    }

    def translate(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Convert the bucket's properties to those of a Swift container, which has only `name`.

        Raises:
            TemplateFault: The name is invalid, or a setting differs from `DEFAULT_SETTINGS`.
        """
        for name, defaults in DEFAULT_SETTINGS.items():
            for part, value in validate_map(values.get(name) or {}, defaults, name).items():
                if str(value).lower() != str(defaults[part]).lower():
                    text = f"{part} {value} is not supported"
                    raise TemplateFault(text, name, kind="NotSupported")
        bucket = values.get("BucketName")
        if isinstance(bucket, str) and not BUCKET_NAME.fullmatch(bucket):
            text = (
                "a bucket name must consist of 3 to 63 lower-case letters, digits, dots and hyphens"
            )
            raise TemplateFault(text, "BucketName")
        return {"name": bucket}

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Also record whether `check_create_complete` must remove a setting."""
        await super().update(context, changed)
        record_dropped(context, "settings", lambda values: filter(values.get, values))

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Create or update the bucket, and then its public access block and notifications."""
        if not await super().check_create_complete(context):
            return False
        for name, setting, to_xml in (
            (ACCESS_BLOCK, "publicAccessBlock", _access_block_xml),
            (bucket_notifications.NAME, "notification", bucket_notifications.to_xml),
        ):
            configuration = context.properties.get(name)
            if configuration or name in context.data.get("dropped_settings", ()):
                document = await with_account_number(context, to_xml(configuration or {}))
                await context.service.containers.configure(
                    context.stack, context.id, setting, document
                )
        return True

    def map_attributes(
        self, context: ResourceContext, native_attributes: Mapping[str, Any]
    ) -> dict[str, Any]:
        return {"Arn": f"arn:aws:s3:::{context.id}", "DomainName": native_attributes["DomainName"]}


RESOURCE_TYPES: Mapping[str, ResourceType] = {
    "AWS::S3::Bucket": Bucket(),
    "OS::Swift::Container": Container(),
}
