"""Availability zones, which are those of the compute service.

Programs for AWS often contain a name such as `us-east-1a`. The region's name and a letter is
therefore an alias: `a` selects the first zone, `b` the next one, and so on in a cycle.
"""

from __future__ import annotations

from string import ascii_lowercase

from core.errors import Refused
from ringstack.services.ec2.mapping.cloud import COMPUTE, VOLUME, Cloud


async def zone_names(cloud: Cloud, service: str = COMPUTE) -> list[str]:
    """Return the sorted zone names of the compute or the block storage service."""
    zones = await cloud.get(f"{service}/os-availability-zone", "availabilityZoneInfo")
    return sorted(zone["zoneName"] for zone in zones)


async def compute_zone(cloud: Cloud, zone: str) -> str:
    """Return the compute zone for an alias, and any other name unchanged."""
    if zone[:-1] != cloud.region or zone[-1] not in ascii_lowercase:
        return zone
    names = await zone_names(cloud)
    if zone in names or not names:
        return zone
    return names[ascii_lowercase.index(zone[-1]) % len(names)]


async def exists(cloud: Cloud, zone: str) -> bool:
    """Return True if a name is a compute zone or an alias of one."""
    return await compute_zone(cloud, zone) in await zone_names(cloud)


async def volume_zone(cloud: Cloud, zone: str) -> str | None:
    """Return the block storage zone for an EC2 zone, or None for the default zone.

    Volumes are in shared storage, so a compute zone needs no block storage zone of the same name.

    Raises:
        Refused: Neither service has the zone.
    """
    if zone in await zone_names(cloud, VOLUME):
        return zone
    if not await exists(cloud, zone):
        raise Refused("InvalidZone.NotFound", f"The zone '{zone[:80]}' does not exist.")
    return None
