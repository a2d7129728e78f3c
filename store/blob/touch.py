"""Restamping of blobs that another record is about to reference.

The new stamp protects them from the orphan sweep.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from core.errors import Unavailable
from objectd import wire
from store.cluster import Cluster, Target
from store.layout import layout_of
from store.record import Extent
from store.round import call_each

TOUCH_TIMEOUT_S = 10.0
BLOBS_PER_CALL = 5_000  # Per call.


async def touch(cluster: Cluster, extents: Sequence[Extent]) -> int:
    """Stamp the blobs on as many devices as a write needs; return the lowest stamp.

    Raises:
        Unavailable: Too few devices confirm that they hold a blob.
    """
    stamp = wire.NOTHING_NEW
    blobs = (blob for extent in dict.fromkeys(extents) for blob in extent.blobs())
    while batch := list(islice(blobs, BLOBS_PER_CALL)):
        by_id = {extent.blob: extent for extent in batch}
        stamp = min(stamp, await _Touch(cluster, list(by_id.values())).run())
    return stamp


class _Touch:
    """Touch of one batch of blobs: primaries first, then all other possible holders."""

    def __init__(self, cluster: Cluster, extents: Sequence[Extent]) -> None:
        self._cluster = cluster
        self._placement = cluster.placement
        self._extents = extents
        self._holders: dict[bytes, set[int]] = {extent.blob: set() for extent in extents}
        self._responded: set[int] = set()  # Device IDs.
        self._stamp = wire.NOTHING_NEW

    async def run(self) -> int:
        placement, policies = self._placement, self._placement.policies
        primaries = {
            extent.blob: placement.blob_targets(extent.blob, policies[extent.policy])
            for extent in self._extents
        }
        await self._touch_all(primaries, silent=1)
        missing = self._missing()
        if missing:
            anywhere: dict[bytes, tuple[Target, ...]] = {}
            for extent in missing:
                silent = (t for t in primaries[extent.blob] if t.device not in self._responded)
                others = placement.blob_handoffs(extent.blob, policies[extent.policy])
                anywhere[extent.blob] = (*silent, *others)
            await self._touch_all(anywhere)
            missing = self._missing()
        if missing:
            raise Unavailable("NotTouched", f"too few copies of {len(missing)} blobs are reachable")
        self._cluster.observe_generation(self._stamp)
        return self._stamp

    def _missing(self, silent: int = 0) -> list[Extent]:
        """Return the blobs that too few devices have confirmed for a write quorum.

        `silent` is the number of devices per blob that have not responded and are assumed to hold
        it.
        """
        policies = self._placement.policies
        return [
            extent
            for extent in self._extents
            if len(self._holders[extent.blob]) + silent
            < layout_of(policies[extent.policy], extent.blob_size).needed
        ]

    async def _touch_all(
        self, targets_of: dict[bytes, tuple[Target, ...]], silent: int = 0
    ) -> None:
        """Touch blobs on their targets until all respond or enough have.

        Up to `silent` slow devices per blob are not waited for.
        """
        by_device: dict[int, tuple[Target, list[bytes]]] = {}
        for blob, targets in targets_of.items():
            for target in targets:
                by_device.setdefault(target.device, (target, []))[1].append(blob)
        calls = [(target, self._touch_device(target, ids)) for target, ids in by_device.values()]
        await call_each(calls, lambda: not self._missing(silent), TOUCH_TIMEOUT_S)

    async def _touch_device(self, target: Target, blobs: list[bytes]) -> None:
        head = wire.encode(wire.TouchCall(blobs))
        frame = await target.link.request(wire.TOUCH, target.device, head)
        self._responded.add(target.device)
        if frame.status != wire.OK:
            return
        for blob, stamp in zip(blobs, wire.decode_stamps(frame.body), strict=True):
            if stamp is not None:
                self._holders[blob].add(target.device)
                self._stamp = min(self._stamp, stamp)
