"""Implementations of the store client's mutants. `sim.mutants` describes them."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

import msgspec

from core.ballot import ZERO
from objectd import wire
from objectd.change_counters import ChangeCounters
from objectd.device import Device as ObjectDevice
from objectd.index.tally_changes import TallyChanges
from objectd.rpc import ring as ring_calls
from objectd.rpc.registers import RegisterCalls
from ring.device import Device
from sim import change_mutants, split_mutants
from sim.env import SimEnv
from sim.injection import Patch, Patches, returning, skip
from store.cluster import Placement, Replicas, Target
from store.cluster_store import ClusterStore
from store.container.containers import Containers
from store.envelope import Envelope
from store.history.paged_history import PagedHistory
from store.majority import simple_majority
from store.objects import reaper
from store.objects.object_records import ObjectRecords
from store.purge import Purge
from store.rebalance.catchup import CatchUp
from store.record import ObjectRecord
from store.register import record_cache, registers
from store.register.batched_read import BatchedReads
from store.register.propose import QuorumValue
from store.register.record_cache import RecordCache, Sample
from store.register.register_read import RegisterReader
from store.register.register_types import MutationResult
from store.repair.tracker import TableTracker
from store.round import Replies
from store.sweep import tombstones
from store.sweep.orphans import OrphanSweep

Original = Callable[..., Any]


def _any_granted(replies: Replies) -> bool:
    return any(frame.status == wire.OK for frame in replies.values())


async def _read_as_confirmed(original: Original, *arguments: Any, inline: bool) -> Any:
    value = await original(*arguments, inline=inline)
    return value._replace(confirmed=True) if isinstance(value, QuorumValue) else value


def _envelope_without_lineage(_original: Original, _ballot: bytes, record: bytes) -> Envelope:
    return Envelope(ZERO, (), msgspec.Raw(record))


def _old_replicas_only(
    original: Original, placement: Placement, partition: int, sets: Sequence[Sequence[Device]]
) -> Any:
    return original(placement, partition, sets[-1:])


def _replicas_with_handoff(
    _original: Original, placement: Placement, partition: int, sets: Sequence[Sequence[Device]]
) -> Replicas:
    epoch = placement.epoch
    handoff = itertools.islice(epoch.handoffs(partition, epoch.index_replicas), 1)
    ids = dict.fromkeys(device.id for device in itertools.chain(*sets, handoff))
    targets = tuple(placement.targets[device_id] for device_id in ids)
    return Replicas(targets, simple_majority(epoch.index_replicas), epoch.since[partition])


def _compose_without_request_id(original: Original, *arguments: Any, **keywords: Any) -> Any:
    return original(*arguments, **keywords | {"request_id": b""})


async def _evict_without_fence(
    _original: Original, containers: Containers, account: str, container: str, _change: object
) -> None:
    containers.evict(account, container)


async def _local_time_us(_original: Original, records: ObjectRecords) -> int:
    return records._env.wall_us()


def _skip_waiting_partitions(original: Original, catch_up: CatchUp) -> Any:
    if type(catch_up) is CatchUp:  # The subclass that resynchronises a device stays correct.
        catch_up.waiting.clear()
    return original(catch_up)


async def _current_references_only(
    original: Original, sweep: OrphanSweep, target: Target, *, replaced: bool
) -> AsyncIterator[Any]:
    if not replaced:
        async for page in original(sweep, target, replaced=False):
            yield page


async def _call_majority(
    _original: Original,
    _sweep: tombstones.TombstoneSweep,
    targets: Sequence[Target],
    operation: int,
    call: msgspec.Struct,
    decode: Callable[[bytes | memoryview], Any],
) -> dict[int, Any]:
    """Tolerate a failing minority, and report a tombstone as held if most responses hold it."""
    head = wire.encode(call)
    answers = await asyncio.gather(
        *(tombstones.call_replica(target, operation, head) for target in targets),
        return_exceptions=True,
    )
    failures = [answer for answer in answers if isinstance(answer, BaseException)]
    if len(failures) > (len(targets) - 1) // 2:
        raise failures[0]
    decoded = {
        target.device: decode(answer)
        for target, answer in zip(targets, answers, strict=True)
        if not isinstance(answer, BaseException)
    }
    if operation != wire.HOLDS:
        return decoded
    majority_votes = [sum(votes) * 2 > len(votes) for votes in zip(*decoded.values(), strict=True)]
    return dict.fromkeys(decoded, majority_votes)


def _without_revocation(original: Original, device: ObjectDevice, *args: Any, **kwargs: Any) -> Any:
    changes, device.changes = device.changes, ChangeCounters(device.env)
    try:
        return original(device, *args, **kwargs)
    finally:
        device.changes = changes


def _put_with_current_counts(
    original: Original, cache: RecordCache, sample: Sample, *arguments: Any, written: bool
) -> None:
    del written
    counts = {
        position: (table, table.words[sample.range_word] + table.words[sample.register_word])
        for position, (table, _) in sample.counts.items()
    }
    original(cache, sample._replace(counts=counts), *arguments, written=False)


def _nearest_voter(
    original: Original, reads: BatchedReads, replicas: object, watched: Sequence[int]
) -> Any:
    return [] if watched else original(reads, replicas, watched)[:1]


def _join_running_read(original: Original, reads: BatchedReads, register: object) -> Any:
    running = vars(reads).setdefault("running", {})
    if register not in running or running[register].done():
        running[register] = original(reads, register)
    return running[register]


def _page_as_object(original: Original, old: ObjectRecord, *arguments: Any) -> Any:
    return original(msgspec.structs.replace(old, part_of=None), *arguments)


def _unapplied_if_uncertain(
    original: Original, pages: PagedHistory, outcome: MutationResult | None
) -> Any:
    return original(pages, outcome and outcome._replace(certain=True))


def _unchanged_if_unknown(original: Original, changes: TallyChanges, cursor: object) -> Any:
    return original(changes, cursor) or []


PATCHES: Patches = {
    "repair-change-unrecorded": [Patch(TallyChanges, "record", returning(None))],
    "repair-forgets-unfinished": [Patch(TableTracker, "compare_again", returning(None))],
    "repair-trusts-old-cursor": [Patch(TallyChanges, "since", _unchanged_if_unknown)],
    "accept-not-counted": [Patch(ChangeCounters, "raise_register", returning(None))],
    "fence-not-counted": [Patch(ChangeCounters, "raise_range", returning(None))],
    "ring-not-counted": [Patch(ring_calls, "_revoke_counters", returning(None))],
    "doubt-not-counted": [Patch(ObjectDevice, "begin_doubt", _without_revocation)],
    "close-not-counted": [Patch(ObjectDevice, "close", _without_revocation)],
    "table-outlives-process": [Patch(SimEnv, "on_exit", returning(None))],
    "minority-watched": [Patch(record_cache, "_is_quorum", lambda _, __, devices: bool(devices))],
    "sampled-after-replies": [Patch(RecordCache, "put", _put_with_current_counts)],
    "confirmation-skipped": [Patch(BatchedReads, "_voters", _nearest_voter)],
    "confirmation-reused": [Patch(BatchedReads, "read", _join_running_read)],
    "confirmation-unfenced": [Patch(RegisterCalls, "_may_vote", returning(True))],
    **split_mutants.PATCHES,
    **change_mutants.PATCHES,
    "write-quorum-1": [Patch(registers, "_accept_condition", returning(_any_granted))],
    "no-lineage": [Patch(registers.Registers, "_already_applied", returning(False))],
    "unconfirmed-refusal": [Patch(registers, "_must_reaccept", returning(False))],
    "no-write-back": [Patch(RegisterReader, "_read_round", _read_as_confirmed)],
    "overwrite-untold": [Patch(registers, "_overwrite_envelope", _envelope_without_lineage)],
    "no-joint-majority": [Patch(Placement, "_compute_replicas", _old_replicas_only)],
    "hand-off-votes": [Patch(Placement, "_compute_replicas", _replicas_with_handoff)],
    "request-repeated": [Patch(ClusterStore, "compose_object", _compose_without_request_id)],
    "versions-unfenced": [Patch(Containers, "_after_update", _evict_without_fence)],
    "locks-by-own-clock": [Patch(ObjectRecords, "lock_time_us", _local_time_us)],
    "names-untold": [Patch(ObjectRecords, "share", skip)],
    "page-unfenced": [Patch(Purge, "_raise_page_fence", skip)],
    "page-owns-blobs": [Patch(reaper, "dropped_versions", _page_as_object)],
    "page-outcome-assumed": [Patch(PagedHistory, "take_unused", _unapplied_if_uncertain)],
    "no-catch-up": [Patch(CatchUp, "run", _skip_waiting_partitions)],
    "sweep-without-grace": [
        Patch(OrphanSweep, "_is_young", returning(False)),
        Patch(OrphanSweep, "_drop_below", returning(0)),  # 0 drops blobs of any age.
    ],
    "sweep-forgets-replaced": [Patch(OrphanSweep, "_references", _current_references_only)],
    "tombstone-early": [
        Patch(tombstones, "mark_on_all_replicas", returning(b"")),
        Patch(tombstones.TombstoneSweep, "_call_all", _call_majority),
    ],
}
