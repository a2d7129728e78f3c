"""Selection of the nearest replica by the ring's failure domains."""

from __future__ import annotations

from collections.abc import Iterable

from store.cluster import Cluster, Target


class Locality:
    """Ordering of devices by their distance from a given device."""

    def __init__(self, cluster: Cluster) -> None:
        self._domains = {
            device.id: (device.region, device.zone, device.node) for device in cluster.epoch.devices
        }

    def order(self, origin: Target, others: Iterable[Target]) -> list[Target]:
        """Sort devices: connected first, then by distance from the given device, then by ID."""
        return sorted(
            others,
            key=lambda target: (not target.bulk.up, self._distance(origin, target), target.device),
        )

    def _distance(self, origin: Target, other: Target) -> int:
        origin_domain, other_domain = (
            self._domains.get(origin.device),
            self._domains.get(other.device),
        )
        if origin_domain is None or other_domain is None or origin_domain[0] != other_domain[0]:
            return 3
        if origin_domain[1] != other_domain[1]:
            return 2
        return int(origin_domain[2] != other_domain[2])
