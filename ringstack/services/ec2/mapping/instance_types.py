"""Instance types, which are flavors."""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping.cloud import COMPUTE, Cloud

DEFAULT_TYPE = "m1.small"
MEMORY_MIB = {"nano": 512, "micro": 1024, "small": 2048, "medium": 4096, "large": 8192}
XLARGE_MIB = 16384


async def list_flavors(cloud: Cloud) -> list[JsonObject]:
    """Return the flavors that the project may use."""
    return await cloud.list(f"{COMPUTE}/flavors/detail", "flavors")


def matching_flavor(flavors: Sequence[JsonObject], instance_type: str) -> JsonObject | None:
    """Return the flavor for an instance type, or None.

    A flavor with that name or ID wins. Otherwise, the smallest flavor with at least the AWS type's
    memory is used.
    """
    for flavor in flavors:
        if instance_type in {flavor["id"], flavor["name"]}:
            return flavor
    _, dot, size = instance_type.partition(".")
    multiplier = size.removesuffix("xlarge")
    memory_mib = MEMORY_MIB.get(size, 0) if dot else 0
    if (
        dot
        and size.endswith("xlarge")
        and (not multiplier or (multiplier.isascii() and multiplier.isdigit()))
    ):
        memory_mib = XLARGE_MIB * int(multiplier[:4] or 1)
    large_enough = [flavor for flavor in flavors if memory_mib and flavor["ram"] >= memory_mib]
    return min(large_enough, key=itemgetter("ram", "vcpus", "disk", "id"), default=None)


async def flavor_of(cloud: Cloud, instance_type: str) -> JsonObject:
    """Return the result of `matching_flavor`. Raises Refused if no flavor matches."""
    flavor = matching_flavor(await list_flavors(cloud), instance_type)
    if flavor is None:
        text = f"there is no flavor {instance_type[:80]} and no equivalent flavor"
        raise Refused("InvalidParameterValue", text)
    return flavor
