"""Blobs that exist and are about to be named by another record are stamped anew, so that no sweep takes them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from core.errors import Unavailable
from objectd import wire
from store.cluster import Cluster, Target
from store.layout import layout_of
from store.record import Extent
from store.round import ask_each

TOUCH_TIMEOUT_S = 10.0
BLOBS_AT_ONCE = 5_000  # in one call


async def touch(cluster: Cluster, extents: Sequence[Extent]) -> int:
    """Stamp the blobs on as many devices as a write needs; returns the lowest stamp.

    Raises Unavailable when too few devices answer that they hold one.
    """
    stamp = wire.NOTHING_NEW
    named = (blob for extent in dict.fromkeys(extents) for blob in extent.blobs())
    while some := list(islice(named, BLOBS_AT_ONCE)):
        wanted = {extent.blob: extent for extent in some}
        stamp = min(stamp, await _Touch(cluster, list(wanted.values())).run())
    return stamp


class _Touch:
    """Some blobs: the primaries are asked first, then everybody else who may hold a piece."""

    def __init__(self, cluster: Cluster, extents: Sequence[Extent]) -> None:
        self._cluster = cluster
        self._placement = cluster.placement
        self._extents = extents
        self._held: dict[bytes, set[int]] = {extent.blob: set() for extent in extents}
        self._answered: set[int] = set()  # devices
        self._stamp = wire.NOTHING_NEW

    async def run(self) -> int:
        place, policies = self._placement, self._placement.policies
        homes = {
            one.blob: place.blob_targets(one.blob, policies[one.policy]) for one in self._extents
        }
        await self._ask(homes, silent=1)
        missing = self._missing()
        if missing:
            anywhere: dict[bytes, tuple[Target, ...]] = {}
            for one in missing:
                silent = (t for t in homes[one.blob] if t.device not in self._answered)
                others = place.blob_handoffs(one.blob, policies[one.policy])
                anywhere[one.blob] = (*silent, *others)
            await self._ask(anywhere)
            missing = self._missing()
        if missing:
            raise Unavailable("NotTouched", f"too few copies of {len(missing)} blobs answer")
        self._cluster.heard(self._stamp)
        return self._stamp

    def _missing(self, silent: int = 0) -> list[Extent]:
        """Those that too few hold, though so many more may."""
        policies = self._placement.policies
        return [
            one
            for one in self._extents
            if len(self._held[one.blob]) + silent
            < layout_of(policies[one.policy], one.blob_size).needed
        ]

    async def _ask(self, targets_of: dict[bytes, tuple[Target, ...]], silent: int = 0) -> None:
        """Until all have answered or there are enough; soon also when only so many silent ones are missing of each."""
        wanted: dict[int, tuple[Target, list[bytes]]] = {}
        for blob, targets in targets_of.items():
            for target in targets:
                wanted.setdefault(target.device, (target, []))[1].append(blob)
        asking = [(target, self._ask_one(target, ids)) for target, ids in wanted.values()]
        await ask_each(asking, lambda: not self._missing(silent), TOUCH_TIMEOUT_S)

    async def _ask_one(self, target: Target, blobs: list[bytes]) -> None:
        head = wire.encode(wire.TouchCall(blobs))
        frame = await target.link.ask(wire.TOUCH, target.device, head)
        self._answered.add(target.device)
        if frame.status != wire.OK:
            return
        for blob, stamp in zip(blobs, wire.decode_stamps(frame.body), strict=True):
            if stamp is not None:
                self._held[blob].add(target.device)
                self._stamp = min(self._stamp, stamp)
