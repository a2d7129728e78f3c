"""The actions on the tags of all resource types."""

from __future__ import annotations

from collections.abc import Callable

from core.fair_scheduler import pause_if_due
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.mapping import ids, records, resources, tags
from ringstack.services.ec2.protocol import listing

FILTERS: dict[str, listing.FilterSource] = {
    "key": "Key",
    "value": "Value",
    "resource-id": "ResourceId",
    "resource-type": "ResourceType",
    **listing.TAG_FILTERS,
}


async def _edit(request: Ec2Request, edit: Callable[[dict[str, str]], dict[str, str]]) -> None:
    cloud = request.cloud
    for resource_id in dict.fromkeys(request.required("Resources")):
        kind, resource = await resources.fetch_any(cloud, resource_id)
        if kind is ids.INSTANCE:
            await resources.check_changeable(cloud, resource["id"])
        current = tags.tags_of(kind, resource, await records.get(cloud, kind, resource["id"]))
        await tags.set_tags(cloud, kind, resource, edit(current))


async def create_tags(request: Ec2Request) -> None:
    """Add or overwrite tags."""
    added = {tag.get("Key", ""): tag.get("Value", "") for tag in request.required("Tags")}
    await _edit(request, lambda current: current | added)


async def delete_tags(request: Ec2Request) -> None:
    """Remove the named tags, or all. A tag with a `Value` is removed only if it has that value."""
    requested_tags = request.parameters.get("Tags")

    def is_kept(key: str, value: str) -> bool:
        return requested_tags is not None and not any(
            tag.get("Key") == key and tag.get("Value", value) == value for tag in requested_tags
        )

    await _edit(request, lambda current: {k: v for k, v in current.items() if is_kept(k, v)})


async def describe_tags(request: Ec2Request) -> JsonObject:
    """List the tags of all resources."""
    filters = request.parameters.get("Filters", ())
    type_filters = [each for each in filters if each.get("Name") == "resource-type"]
    types = [{"ResourceType": kind.name, "kind": kind} for kind in ids.KINDS]
    items: list[JsonObject] = []
    for kind in (each["kind"] for each in listing.apply_filters(types, type_filters, FILTERS)):
        for resource, record in await request.fetch_listed(kind, ""):
            owner = {"ResourceId": kind.ec2_id(resource["id"]), "ResourceType": kind.name}
            resource_tags = tags.tag_list(kind, resource, record)
            items += ({**owner, **tag, "Tags": [tag]} for tag in resource_tags)
            await pause_if_due()
    page, token = listing.select_page(
        listing.apply_filters(items, filters, FILTERS),
        {"MaxResults": listing.PAGE_MAX} | request.parameters,
        lambda item: f"{item['ResourceId']} {item['Key']}",
    )
    for item in page:
        del item["Tags"]  # Only the `tag:` filters read this member.
    return {"Tags": page, "NextToken": token}


ACTIONS = {
    "CreateTags": Action(create_tags, "Resources Tags"),
    "DeleteTags": Action(delete_tags, "Resources Tags"),
    "DescribeTags": Action(describe_tags, LISTING),
}
