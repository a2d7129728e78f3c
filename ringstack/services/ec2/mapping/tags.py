"""EC2 tags, which are stored on the OpenStack resource where it can hold them.

- The tag `Name` is the resource's name, unless EC2 has a separate name for the type.
- Servers, volumes and snapshots hold the other tags as metadata.
- Networking resources hold them as `key=value` tags.
- A tag that the resource cannot hold is in the resource's record.

Reference: Amazon EC2 User Guide, "Tag your Amazon EC2 resources".
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import ids, records
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.ids import Kind

TAGS_MAX = 50
KEY_CHARS_MAX, VALUE_CHARS_MAX = 128, 256
NATIVE_CHARS_MAX = 255
METADATA_KEY = re.compile(r"[a-zA-Z0-9_:. -]+")
VOLUME_STATE_KEYS = ("readonly", "attached_mode")  # Cinder adds these to the metadata.
WITH_METADATA = (ids.INSTANCE, ids.EBS_VOLUME, ids.SNAPSHOT)
WITH_TAG_LIST = (ids.VPC, ids.SUBNET, ids.INTERFACE, ids.ADDRESS, ids.SECURITY_GROUP)
NAMED_BY_TAG = (*WITH_METADATA, ids.VPC, ids.SUBNET, ids.INTERFACE)


def _stored_on(kind: Kind, resource: JsonObject) -> dict[str, str]:
    if kind in WITH_METADATA:
        hidden = VOLUME_STATE_KEYS if kind is ids.EBS_VOLUME else ()
        return {k: v for k, v in (resource.get("metadata") or {}).items() if k not in hidden}
    if kind in WITH_TAG_LIST:
        return dict(tag.partition("=")[::2] for tag in resource.get("tags") or ())
    return {}


def tags_of(kind: Kind, resource: JsonObject, record: JsonObject) -> dict[str, str]:
    """Return the tags of a resource from `resources.fetch`, given its record."""
    tags: dict[str, str] = _stored_on(kind, resource) | record.get("tags", {})
    name = resource.get("name")
    if kind in NAMED_BY_TAG and name and name != record.get("placeholder_name"):
        tags["Name"] = name
    return tags


def tag_list(kind: Kind, resource: JsonObject, record: JsonObject) -> list[JsonObject]:
    """Return the result of `tags_of` and the read-only `system_tags` as EC2's `Tags` member."""
    tags = tags_of(kind, resource, record) | record.get("system_tags", {})
    return [{"Key": key, "Value": tags[key]} for key in sorted(tags)]


def _is_storable(kind: Kind, key: str, value: str) -> bool:
    """Return True if the OpenStack resource can hold a tag."""
    if len(f"{key}={value}") > NATIVE_CHARS_MAX or not f"{key}{value}".isprintable():
        return False
    if kind in WITH_METADATA:
        return METADATA_KEY.fullmatch(key) is not None and key not in VOLUME_STATE_KEYS
    return kind in WITH_TAG_LIST and "=" not in key


def _check(tags: Mapping[str, str], previous: Mapping[str, str]) -> None:
    if len(tags) > max(TAGS_MAX, len(previous)):
        raise Refused("TagLimitExceeded", f"A resource can have at most {TAGS_MAX} tags.")
    for key, value in tags.items() - previous.items():
        if not 1 <= len(key) <= KEY_CHARS_MAX or len(value) > VALUE_CHARS_MAX:
            text = (
                f"A tag's key must have 1 to {KEY_CHARS_MAX} characters, and its value at most "
                f"{VALUE_CHARS_MAX}."
            )
            raise Refused("InvalidParameterValue", text)
        if key.lower().startswith("aws:"):
            text = "Tag keys starting with 'aws:' are reserved for internal use"
            raise Refused("InvalidParameterValue", text)


async def set_tags(cloud: Cloud, kind: Kind, resource: JsonObject, tags: Mapping[str, str]) -> None:
    """Replace all tags of a resource from `resources.fetch`, and update `resource` in place.

    Call this for every new resource, also without tags. Without a `Name` tag, the resource keeps
    its OpenStack name, and EC2 does not show that name.

    Raises:
        Refused: A tag is invalid, or the caller may not change the resource.
    """
    uuid = resource["id"]
    path = f"{kind.collection}/{uuid}"
    stored = _stored_on(kind, resource)
    current = tags_of(kind, resource, await records.get(cloud, kind, uuid))
    _check(tags, current)
    # OpenStack clients can store entries that `_is_storable` rejects. Unchanged ones are preserved.
    preserved = {key: value for key, value in stored.items() if tags.get(key) == current[key]}
    remaining, placeholder = dict(tags), None
    if kind in NAMED_BY_TAG:
        name = tags.get("Name", "")
        if name and name == name.strip() and _is_storable(kind, "Name", name):
            del remaining["Name"]
            if name != resource.get("name"):
                await cloud.request("PUT", path, {kind.key: {"name": name}})
                resource["name"] = name
        else:
            placeholder = resource.get("name") or None
    native = {
        key: value for key, value in remaining.items() if _is_storable(kind, key, value)
    } | preserved
    if native != stored:
        if kind in WITH_METADATA:
            await cloud.request("PUT", f"{path}/metadata", {"metadata": native})
            resource["metadata"] = native
        else:
            unchanged = [
                tag for tag in resource.get("tags") or () if tag.partition("=")[0] in preserved
            ]
            resource["tags"] = unchanged + [
                f"{key}={value}" if value else key
                for key, value in native.items()
                if key not in preserved
            ]
            await cloud.request("PUT", f"{path}/tags", {"tags": resource["tags"]})
    others = {key: value for key, value in remaining.items() if native.get(key) != value}
    await records.update(cloud, kind, uuid, tags=others or None, placeholder_name=placeholder)
