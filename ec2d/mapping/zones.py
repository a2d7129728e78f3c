"""Availability zones, which are those of the compute service."""

from __future__ import annotations

from core.errors import Refused
from ec2d.mapping.cloud import COMPUTE, VOLUME, Cloud


async def zone_names(cloud: Cloud, service: str = COMPUTE) -> list[str]:
    """Return the sorted zone names of the compute or the block storage service."""
    zones = await cloud.get(f"{service}/os-availability-zone", "availabilityZoneInfo")
    return sorted(zone["zoneName"] for zone in zones)


async def volume_zone(cloud: Cloud, zone: str) -> str | None:
    """Return the block storage zone for an EC2 zone, or None for the default zone.

    Volumes are in shared storage, so a compute zone needs no block storage zone of the same name.

    Raises:
        Refused: Neither service has the zone.
    """
    if zone in await zone_names(cloud, VOLUME):
        return zone
    if zone not in await zone_names(cloud):
        raise Refused("InvalidZone.NotFound", f"The zone '{zone[:80]}' does not exist.")
    return None
