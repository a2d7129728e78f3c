"""The state that the phases of an fsck run share, and their queries to the devices."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from core.errors import Corrupt, RingstackError, Unavailable
from objectd import wire
from ringstack.fsck.findings import Report
from store import envelope, names
from store.cluster import Cluster, Target
from store.cluster_store import ClusterStore
from store.register.register_types import Register
from store.repair.peers import call_for_body

PAGE_SIZE = 1_000
ATTEMPTS = 4
READ_CONCURRENCY = 16

# Called with the phase, the completed count and the total.
Progress = Callable[[str, int, int], None]


class Survey:
    """The devices and index ranges that one fsck run examines.

    Attributes:
        recheck_s: The pause before an apparent problem is checked again.
        targets: The devices that respond, by ID.
        ranges: The IDs of the devices that hold each index range.
    """

    def __init__(
        self, cluster: Cluster, report: Report, progress: Progress, recheck_s: float
    ) -> None:
        # Captured once, because the ring may change during the check.
        self.placement = cluster.placement
        self._cluster = cluster
        self.report = report
        self.progress = progress
        self.recheck_s = recheck_s
        self.device_names = {device.id: device.name for device in cluster.epoch.devices}
        self.targets: dict[int, Target] = {}
        self.ranges: dict[bytes, set[int]] = defaultdict(set)

    async def on_each_device(self, check: Callable[[Target], Awaitable[None]]) -> None:
        """Run `check` on every device, and record a finding for each that stops responding."""
        for target in self.targets.values():
            try:
                await check(target)
            except (Unavailable, Corrupt) as error:
                name = self.device_names[target.device]
                self.report.add_finding("away", f"{name}: {error.message}")

    def ranges_of(self, target: Target) -> list[bytes]:
        """Return the IDs of the ranges that a device holds."""
        return [range_id for range_id, devices in self.ranges.items() if target.device in devices]

    def reachable_replicas(self, range_id: bytes) -> list[Target]:
        """Return the replicas of a range on devices that respond."""
        targets = self.placement.index_replicas(range_id).targets
        return [target for target in targets if target.device in self.targets]

    async def is_orphan(self, range_id: bytes, name: bytes, meta: bytes) -> bool:
        """Return True if a record is known to be a part, overflow record or page without an owner.

        Such a record awaits its daily check, and its blobs may already be deleted.
        """
        record = names.decode_object(envelope.decode_envelope(meta).record)
        try:
            purge = ClusterStore(self._cluster).purge
            return await purge.is_orphan(Register(range_id, name, 0), record)
        except RingstackError:
            return False

    async def newest_meta(self, range_id: bytes, name: bytes, flag: int) -> bytes | None:
        """Return the meta of a register's newest version on any replica, if that has `flag`."""
        meta, highest_ballot = None, b""
        call = wire.Read(range_id, name, wire.ANY_STAGE, wire.WANT_META, wire.ANY_CONFIG)
        for target in self.reachable_replicas(range_id):
            frame = await target.link.request(wire.READ, target.device, wire.encode(call))
            if frame.status != wire.OK:
                continue
            register = wire.decode_replica_state(frame.head)
            if register.ballot > highest_ballot:
                highest_ballot, meta = register.ballot, None
                if register.flags & flag:
                    start = register.summary_bytes
                    meta = bytes(frame.body[start : start + register.meta_bytes])
        return meta


async def fetch_stats(target: Target, range_ids: Sequence[bytes]) -> list[wire.RangeStats]:
    """Return a device's statistics of the given ranges, or raise Unavailable."""
    head = wire.encode(wire.StatsCall(list(range_ids), [wire.ANY_CONFIG] * len(range_ids)))
    return wire.decode_stats(await call_for_body(target.link, wire.STATS, target.device, head))


async def list_rows(
    target: Target,
    range_id: bytes,
    marker: str = "",
    *,
    limit: int = PAGE_SIZE,
    reverse: bool = False,
    dead: bool = True,
) -> wire.Page[object]:
    """Return a device's rows of a range after `marker`, or raise Unavailable.

    `dead` includes tombstones.
    """
    call = wire.ListCall(
        range_id,
        wire.ANY_STAGE,
        wire.ANY_CONFIG,
        b"",
        b"",
        marker.encode(),
        b"",
        limit,
        reverse=reverse,
        dead=dead,
    )
    body = await call_for_body(target.link, wire.LIST, target.device, wire.encode(call))
    page: wire.Page[object] = wire.page_decoder(object).decode(body)
    return page


async def row_pages(target: Target, range_id: bytes) -> AsyncIterator[list[wire.Row[object]]]:
    """Yield all of a device's rows of a range page by page, or raise Unavailable."""
    marker = ""
    while True:
        page = await list_rows(target, range_id, marker)
        yield page.rows
        if not page.truncated:
            return
        marker = page.rows[-1].name
