"""Types shared by the request bodies of the Block Storage API. Pure."""

from __future__ import annotations

from typing import Annotated, TypedDict

from core.api.fields import Flag, Name, ShortText
from core.api.validation import closed, coerce, length, matches

Metadata = Annotated[dict[Name, ShortText], length(0, 128)]
Specs = dict[Annotated[str, length(1, 255), matches(r"[A-Za-z0-9 :_.-]+")], ShortText | None]
RequiredText = Annotated[str, length(1, 255)]
NULL_AS_EMPTY = coerce(lambda value: {} if value is None else value)  # For a TypedDict.


@closed
class Naming(TypedDict, total=False):
    """The name and description of a resource."""

    name: ShortText | None
    description: ShortText | None


@closed
class LegacyNaming(Naming, total=False):
    """The name and description, which API v1 prefixed with `display_`."""

    display_name: ShortText | None
    display_description: ShortText | None


@closed
class CommonFields(LegacyNaming, total=False):
    """The attributes that volumes and snapshots share."""

    metadata: Metadata | None


class VolumeFields(CommonFields, total=False):
    """The attributes of a new volume."""

    size: object  # Validated once the source is known.
    volume_type: ShortText | None
    availability_zone: ShortText | None
    snapshot_id: ShortText | None
    source_volid: ShortText | None
    consistencygroup_id: ShortText | None
    imageRef: ShortText | None
    image_id: ShortText | None
    multiattach: Flag | None
    group_id: ShortText | None
    backup_id: ShortText | None


@closed
class MetadataBody(TypedDict):
    """A request that sets several metadata items."""

    metadata: Metadata


@closed
class ResetStatus(TypedDict):
    """The arguments of an action that resets a status."""

    status: RequiredText


def stripped(value: str | None) -> str | None:
    """Strip surrounding whitespace from a string, or return None for None."""
    return None if value is None else value.strip()


def naming_changes(body: Naming) -> Naming:
    """Return the name and description that a request sets, without surrounding whitespace."""
    changes: Naming = {}
    if "name" in body:
        changes["name"] = stripped(body["name"])
    if "description" in body:
        changes["description"] = stripped(body["description"])
    return changes


def legacy_naming_changes(body: LegacyNaming) -> Naming:
    """Return the result of `naming_changes`, with the `display_` keys as fallbacks."""
    fallbacks: Naming = {}
    if "display_name" in body:
        fallbacks["name"] = body["display_name"]
    if "display_description" in body:
        fallbacks["description"] = body["display_description"]
    return {**naming_changes(fallbacks), **naming_changes(body)}
