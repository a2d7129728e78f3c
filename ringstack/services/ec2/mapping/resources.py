"""Lookup of resources of any type, with the caller's rights."""

from __future__ import annotations

import contextlib

from core.errors import NotFound
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import ids, key_pairs, records
from ringstack.services.ec2.mapping.cloud import COMPUTE, IMAGE, NETWORK, Cloud
from ringstack.services.ec2.mapping.ids import Kind

COMPUTE_VERSION = "compute 2.79"


def _version(kind: Kind) -> str:
    return COMPUTE_VERSION if kind.collection.startswith(COMPUTE) else ""


async def fetch(cloud: Cloud, kind: Kind, resource_id: str) -> JsonObject:
    """Return the OpenStack resource with this EC2 ID or UUID.

    For a type that is only a record, return the record with the keys `id` and `created_us` added.

    Raises:
        Refused: The ID is malformed.
        NotFound: The resource does not exist, or the caller cannot see it.
    """
    if kind is ids.KEY_PAIR:
        for key_pair in await key_pairs.list_key_pairs(cloud):
            if kind.ec2_id(key_pair["id"]) == kind.normalize(resource_id):
                return key_pair
        raise kind.not_found(resource_id)
    uuid = await ids.resolve(cloud, kind, resource_id)
    if not kind.table:
        row = await records.get_row(cloud, kind, uuid)
        if row is None:
            raise kind.not_found(resource_id)
        return {**row["data"], "id": uuid, "created_us": row["created_us"]}
    try:
        body = await cloud.request("GET", f"{kind.collection}/{uuid}", version=_version(kind))
    except NotFound:
        raise kind.not_found(resource_id) from None
    resource: JsonObject = body[kind.key] if kind.key else body
    return resource


async def fetch_any(cloud: Cloud, resource_id: str) -> tuple[Kind, JsonObject]:
    """Return the type and the resource for an EC2 ID or a UUID. Raises as `fetch` does."""
    if ids.UUID.fullmatch(resource_id):
        for kind in ids.KINDS:
            with contextlib.suppress(NotFound):
                return kind, await fetch(cloud, kind, resource_id)
    kind = ids.kind_of(resource_id)
    return kind, await fetch(cloud, kind, resource_id)


async def check_changeable(cloud: Cloud, server_id: str) -> None:
    """Apply Compute's lock and policy to a change that is stored only in a server's record.

    Raises:
        Conflict: The server is locked.
        Forbidden: The caller may not change the server's metadata.
    """
    await cloud.request("POST", f"{ids.INSTANCE.collection}/{server_id}/metadata", {"metadata": {}})


async def fetch_all(cloud: Cloud, kind: Kind) -> list[JsonObject]:
    """Return the resources of one type that the caller can see, in the form of `fetch`."""
    if kind is ids.KEY_PAIR:
        return await key_pairs.list_key_pairs(cloud)
    if not kind.table:
        return [
            {**row["data"], "id": row["id"], "created_us": row["created_us"]}
            for row in await records.list_rows(cloud, kind)
        ]
    has_summaries = not kind.collection.startswith((NETWORK, IMAGE))
    target = f"{kind.collection}/detail" if has_summaries else kind.collection
    return await cloud.list(target, f"{kind.key or 'image'}s", version=_version(kind))
