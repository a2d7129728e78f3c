"""Conversion of EC2 IDs, such as `vol-0123456789abcdef0`, in resource properties."""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from typing import Any

from ringstack.services.ec2.mapping import ids
from ringstack.services.ec2.protocol.id_forms import digits_of
from ringstack.services.orchestration.resources.base import ResourceContext

UUIDS = "uuids"  # Key in a resource's data: the UUID of each EC2 ID.
KINDS = {
    "ImageId": ids.AMI,
    "InstanceId": ids.INSTANCE,
    "VolumeId": ids.EBS_VOLUME,
    "SnapshotId": ids.SNAPSHOT,
    "SubnetId": ids.SUBNET,
    "NetworkInterfaceId": ids.INTERFACE,
    "SecurityGroupIds": ids.SECURITY_GROUP,
    "SecurityGroups": ids.SECURITY_GROUP,
    "GroupSet": ids.SECURITY_GROUP,
}
# The properties of all `AWS::` types that hold IDs end in one of these.
ID_PROPERTIES = ("Id", "Ids", "GroupSet", "SecurityGroups", "Subnets", "VPCZoneIdentifier")


def name_same_resources(before: Any, after: Any, key: str) -> bool:
    """Return True if two values of the property `key` differ at most in the form of their IDs."""
    if isinstance(before, Mapping) and isinstance(after, Mapping):
        return before.keys() == after.keys() and all(
            name_same_resources(before[name], after[name], str(name)) for name in before
        )
    if isinstance(before, list) and isinstance(after, list):
        return len(before) == len(after) and all(
            name_same_resources(old, new, key) for old, new in zip(before, after, strict=True)
        )
    if key.endswith(ID_PROPERTIES) and isinstance(before, str) and isinstance(after, str):
        uuid, ec2_id = (before, after) if ids.UUID.fullmatch(before) else (after, before)
        if ids.UUID.fullmatch(uuid) and ids.EC2_ID.fullmatch(ec2_id):
            return digits_of(uuid) == digits_of(ec2_id)
    return bool(before == after)


def _references(value: Any, key: str = "") -> Iterator[tuple[ids.Kind, str]]:
    if isinstance(value, Mapping):
        for name, child in value.items():
            yield from _references(child, name)
    elif isinstance(value, list):
        for item in value:
            yield from _references(item, key)
    elif key in KINDS and isinstance(value, str):
        yield KINDS[key], value


def _replaced(value: Any, uuids: Mapping[str, str], key: str = "") -> Any:
    if isinstance(value, Mapping):
        return {name: _replaced(child, uuids, name) for name, child in value.items()}
    if isinstance(value, list):
        return [_replaced(item, uuids, key) for item in value]
    return uuids.get(value, value) if key in KINDS and isinstance(value, str) else value


def with_uuids(context: ResourceContext) -> ResourceContext:
    """Return a context with the same data, in whose properties `resolve`'s results are applied."""
    uuids, converted = context.data.get(UUIDS, {}), copy.copy(context)
    converted.properties = _replaced(context.properties, uuids)
    converted.row = {**context.row, "properties": _replaced(context.row["properties"], uuids)}
    return converted


async def resolve(context: ResourceContext) -> ResourceContext:
    """Store the UUIDs of the EC2 IDs in the properties, and return `with_uuids(context)`.

    Raises:
        NotFound: No resource has one of the IDs.
    """
    uuids = dict(context.data.get(UUIDS, {}))
    for kind, reference in _references(context.properties):
        if reference not in uuids:
            uuid = await ids.resolve_reference(context.cloud, kind, reference)
            uuids |= {reference: uuid} if uuid != reference else {}
    if uuids:
        context.data[UUIDS] = uuids
    return with_uuids(context)
