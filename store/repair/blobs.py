"""Repair of missing blob pieces and removal of handoff copies.

`Fill` compares a device's pieces of a partition with those of other devices. A piece that exists
elsewhere is copied from the nearest holder. A fragment that exists nowhere is rebuilt from k
others, and the same reads rebuild all other missing fragments of its stripe.

`Release` drops each piece from a non-primary device once its primaries hold a valid copy.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from core.errors import Corrupt, Full, Unavailable
from objectd import maintenance_wire, wire
from ring.policy import Policy
from store.blob.blobs import Blobs
from store.cluster import Cluster, Target
from store.layout import FULL_COPY, layout_of_piece
from store.record import Extent
from store.repair.locality import Locality
from store.repair.peers import call_device, call_for_body
from store.repair.plan import Fill, Release
from store.repair.throttle import Throttle

log = logging.getLogger("ringstack.repair")

BLOBS_PAGE = 1000
WORKERS = 8  # Pieces restored concurrently.
# In a ring with many partitions, a partition holds only a few pieces. A long list of tasks is
# therefore listed and released in batches of partitions.
BATCH_TASKS = 250
BATCHING_TASKS_MIN = 200
RETRYABLE_ERRORS = (Corrupt, Unavailable, Full, TimeoutError)


@dataclass(slots=True)
class _MissingPiece:
    """A piece that a device lacks, with the holders of each piece of its stripe."""

    fill: Fill
    blob: bytes
    total: int
    holders: dict[int, list[Target]] = field(default_factory=dict)

    @property
    def extent(self) -> Extent:
        return Extent(self.blob, self.fill.policy, self.total, 0, self.total)


class BlobRepair:
    """Executor of the work planned by `store.repair.plan`, with progress counters.

    It uses the ring that was in force when it was created.
    """

    def __init__(self, cluster: Cluster, blobs: Blobs, throttle: Throttle) -> None:
        self._cluster = cluster
        self._blobs = blobs
        self._throttle = throttle
        self._placement = cluster.placement
        self._targets = self._placement.targets
        # Listings for the current batch, by device ID, policy ID and partition.
        self._listed: dict[tuple[int, int, int], list[maintenance_wire.BlobRow]] = {}
        self.restored = 0
        self.handoffs_released = 0
        self.postponed = 0  # Pieces that could not be restored yet.

    @cached_property
    def _locality(self) -> Locality:
        return Locality(self._cluster)

    # -- Filling ----------------------------------------------------------------------------------

    async def fill(self, fills: Sequence[Fill]) -> None:
        """Restore missing pieces in the given order, several at a time."""
        deferred: list[_MissingPiece] = []
        await self._restore_all(self._to_fill(fills, deferred))
        self._listed = {}
        await self._restore_all(self._still_missing(deferred))

    async def _to_fill(
        self, fills: Sequence[Fill], deferred: list[_MissingPiece]
    ) -> AsyncGenerator[_MissingPiece, None]:
        """Yield pieces to restore, deferring those that another agent rebuilds."""
        for number, fill in enumerate(fills):
            if len(fills) >= BATCHING_TASKS_MIN and number % BATCH_TASKS == 0:
                await self._list_batch(
                    (device, task.policy, task.partition)
                    for task in fills[number : number + BATCH_TASKS]
                    for device in (task.device, *task.sources)
                )
            try:
                missing = await self._find_missing(fill)
            except Unavailable as error:
                log.info("repair of partition %d is postponed: %s", fill.partition, error.message)
                self.postponed += 1
                continue
            for piece in missing:
                if (
                    fill.piece not in piece.holders
                    and min(self._fragments_to_rebuild(piece)) != fill.piece
                ):
                    deferred.append(piece)
                else:
                    yield piece

    async def _still_missing(
        self, deferred: Sequence[_MissingPiece]
    ) -> AsyncGenerator[_MissingPiece, None]:
        for piece in deferred:
            target = self._targets[piece.fill.device]
            try:
                [is_present] = await self._has_pieces(target, [(piece.blob, piece.fill.piece)])
            except Unavailable:
                self.postponed += 1
                continue
            if not is_present:
                yield piece

    async def _restore_all(self, pieces: AsyncGenerator[_MissingPiece, None]) -> None:
        """Restore the given pieces with bounded concurrency."""
        tasks: set[asyncio.Task[None]] = set()
        try:
            async for piece in pieces:
                if len(tasks) >= WORKERS:
                    tasks = await _wait_for_any(tasks)
                tasks.add(asyncio.get_running_loop().create_task(self._restore(piece)))
            while tasks:
                tasks = await _wait_for_any(tasks)
        finally:
            for task in tasks:
                task.cancel()
            await pieces.aclose()

    async def _find_missing(self, fill: Fill) -> list[_MissingPiece]:
        """Return a device's missing pieces in a partition, fewest holders first.

        Raises:
            Unavailable: A device does not respond.
        """
        primary = self._targets[fill.device]
        present = {(row.blob, row.fragment) async for row in self._list_pieces(primary, fill)}
        missing_by_blob: dict[bytes, _MissingPiece] = {}
        for source in (self._targets[device] for device in fill.sources):
            async for row in self._list_pieces(source, fill):
                if (row.blob, fill.piece) in present:
                    continue
                piece = missing_by_blob.setdefault(
                    row.blob, _MissingPiece(fill, row.blob, row.total)
                )
                piece.holders.setdefault(row.fragment, []).append(source)
        return sorted(
            missing_by_blob.values(), key=lambda entry: sum(map(len, entry.holders.values()))
        )

    async def _list_batch(self, listings: Iterable[tuple[int, int, int]]) -> None:
        """List the pieces of many (device ID, policy ID, partition) triples for `_list_pieces`.

        Large partitions and devices that do not respond are left to `_list_pieces`.
        """
        partitions: dict[tuple[int, int], set[int]] = defaultdict(set)
        for device, policy, partition in listings:
            partitions[device, policy].add(partition)
        self._listed = {}
        for (device, policy), numbers in partitions.items():
            call = maintenance_wire.PartitionBlobsCall(policy, sorted(numbers), BLOBS_PAGE)
            link = self._targets[device].link
            try:
                body = await call_for_body(link, wire.PARTITION_BLOBS, device, wire.encode(call))
            except Unavailable:
                continue
            for partition, rows in maintenance_wire.decode_partition_blobs(body).items():
                self._listed[device, policy, partition] = rows

    async def _list_pieces(
        self, target: Target, task: Fill | Release
    ) -> AsyncGenerator[maintenance_wire.BlobRow, None]:
        """Yield the pieces that a device holds for one policy and partition."""
        after = b""
        listed = self._listed.get((target.device, task.policy, task.partition))
        while True:
            page = listed
            if page is None:
                call = maintenance_wire.BlobsCall(after, BLOBS_PAGE, task.partition, task.policy)
                body = await call_for_body(
                    target.link, wire.BLOBS, target.device, wire.encode(call)
                )
                page = maintenance_wire.decode_blobs(body)
            for row in page:
                if (row.fragment == FULL_COPY) == (task.piece == FULL_COPY):
                    yield row
            if listed is not None or len(page) < BLOBS_PAGE:
                return
            after = page[-1].blob + bytes((page[-1].fragment,))

    async def _restore(self, missing: _MissingPiece) -> None:
        primary = self._targets[missing.fill.device]
        holders = missing.holders.get(missing.fill.piece)
        try:
            if holders:
                sources = self._locality.order(primary, holders)
                policy = self._placement.policies[missing.fill.policy]
                parts = layout_of_piece(policy, missing.fill.piece).enough
                await self._throttle.spend(-(-missing.total // parts))
                await self._blobs.copy_piece(missing.extent, missing.fill.piece, sources, primary)
                self.restored += 1
            else:
                await self._throttle.spend(missing.total)
                rebuilt_count = await self._blobs.rebuild(
                    missing.extent, self._fragments_to_rebuild(missing)
                )
                self.restored += rebuilt_count
        except RETRYABLE_ERRORS as error:
            log.info("a piece could not be restored yet: %s", error)
            self.postponed += 1

    def _fragments_to_rebuild(self, missing: _MissingPiece) -> dict[int, Target]:
        """Return the primaries known to lack a fragment of the stripe, by number."""
        fill = missing.fill
        policy = self._placement.policies[fill.policy]
        scanned_devices = set(fill.sources)
        targets_by_piece: dict[int, Target] = {}
        for piece, target in self._primaries(policy, missing.blob, fill.piece):
            known_missing = target.device in scanned_devices and target not in missing.holders.get(
                piece, ()
            )
            if target.device == fill.device or piece in fill.lacking or known_missing:
                targets_by_piece[piece] = target
        return targets_by_piece

    def _primaries(self, policy: Policy, blob: bytes, piece: int) -> list[tuple[int, Target]]:
        """Return (piece number, primary device) pairs for the layout of `piece`."""
        pieces = layout_of_piece(policy, piece).pieces
        return list(zip(pieces, self._placement.blob_targets(blob, policy), strict=False))

    # -- Damage -----------------------------------------------------------------------------------

    async def heal(self, target: Target, lost: Sequence[maintenance_wire.LostPiece]) -> None:
        """Replace a device's damaged pieces from any device that can supply them."""
        for piece in lost:
            policy = self._placement.policies.get(piece.policy)
            if policy is None:
                continue
            extent = Extent(piece.blob, piece.policy, piece.total, 0, piece.total)
            try:
                await self._throttle.spend(piece.total)
                if not layout_of_piece(policy, piece.fragment).coded:
                    others = [
                        candidate
                        for candidate in self._targets.values()
                        if candidate.device != target.device
                    ]
                    primaries = self._placement.blob_targets(piece.blob, policy)
                    sources = self._locality.order(target, primaries)
                    sources += [candidate for candidate in others if candidate not in primaries]
                    sources = [
                        candidate for candidate in sources if candidate.device != target.device
                    ]
                    await self._blobs.copy_piece(extent, piece.fragment, sources, target)
                else:
                    await self._blobs.rebuild(extent, {piece.fragment: target})
                self.restored += 1
            except RETRYABLE_ERRORS as error:
                log.info("a bad piece could not be replaced yet: %s", error)
                self.postponed += 1

    # -- Removing handoffs ------------------------------------------------------------------------

    async def release_handoffs(self, releases: Sequence[Release]) -> bool:
        """Drop pieces that local devices hold for partitions they are not primary for.

        Return False if a required device did not respond. The affected pieces then stay in place.
        """
        complete = True
        for start in range(0, len(releases), BATCH_TASKS):
            batch = releases[start : start + BATCH_TASKS]
            if len(releases) >= BATCHING_TASKS_MIN:
                await self._list_batch((task.device, task.policy, task.partition) for task in batch)
            for group in self._release_groups(batch):
                try:
                    await self._release_partitions(group)
                except Unavailable as error:
                    log.debug("hand-offs: %s", error.message)
                    complete = False
        self._listed = {}
        return complete

    def _release_groups(self, releases: Iterable[Release]) -> Iterable[list[Release]]:
        """Group the listed partitions whose pieces have the same holder and the same primaries."""
        groups: dict[object, list[Release]] = defaultdict(list)
        for release in releases:
            policy_id, partition, device, piece = release
            key: object = release
            if (device, policy_id, partition) in self._listed:
                policy = self._placement.policies[policy_id]
                devices = self._placement.epoch.primaries(partition, policy.width)
                slots = zip(devices, layout_of_piece(policy, piece).pieces, strict=False)
                primaries = frozenset(primary.id for primary, number in slots if number == piece)
                key = policy_id, device, piece, primaries
            groups[key].append(release)
        return groups.values()

    async def _release_partitions(self, group: Sequence[Release]) -> None:
        source = self._targets[group[0].device]
        page: list[bytes] = []
        for release in group:
            async with contextlib.aclosing(self._list_pieces(source, release)) as rows:
                async for row in rows:
                    if row.fragment == release.piece:
                        page.append(row.blob)
                    if len(page) >= BLOBS_PAGE:
                        await self._release_pieces(source, release, page)
                        page = []
        if page:
            await self._release_pieces(source, group[0], page)

    async def _release_pieces(
        self, source: Target, release: Release, blobs: Sequence[bytes]
    ) -> None:
        policy, epoch = self._placement.policies[release.policy], self._placement.epoch.number
        safe = set(blobs)
        for piece, target in self._primaries(policy, blobs[0], release.piece):
            if piece != release.piece:
                continue
            pieces = [(blob, piece) for blob in blobs]
            presence = await self._has_pieces(target, pieces, epoch=epoch)
            safe -= {
                blob for blob, is_present in zip(blobs, presence, strict=True) if not is_present
            }
        if safe and self._cluster.placement is self._placement:
            call = maintenance_wire.DropPieces([(blob, release.piece) for blob in sorted(safe)])
            await call_for_body(source.link, wire.DROP_PIECES, source.device, wire.encode(call))
            self.handoffs_released += len(safe)

    @staticmethod
    async def _has_pieces(
        target: Target, pieces: Sequence[tuple[bytes, int]], *, epoch: int | None = None
    ) -> list[bool]:
        """Return, for each piece, whether the device holds a valid copy.

        Raises:
            Unavailable: The device does not respond or is not at `epoch`.
        """
        call = wire.encode(maintenance_wire.HaveCall(list(pieces)))
        frame = await call_device(target.link, wire.HAVE, target.device, call)
        if epoch not in {None, frame.epoch}:
            raise Unavailable("OtherRing", f"device {target.device} is at a different ring epoch")
        return maintenance_wire.decode_have(frame.body)


async def _wait_for_any(tasks: set[asyncio.Task[None]]) -> set[asyncio.Task[None]]:
    """Wait for at least one task and return the pending ones, re-raising errors."""
    done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in done:
        task.result()
    return pending
