"""Mutants of the protocol that splits and merges shards. `sim.mutants` describes them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from core.errors import NotFound
from objectd import split_wire, wire
from sim.injection import Patch, Patches, returning, skip
from store import envelope, shards
from store.changes.recorder import ChangeRecorder
from store.cluster import Replicas
from store.container.containers import Containers
from store.majority import Majority
from store.objects import object_records
from store.record import ContainerRecord, Shard, Split
from store.register import ranges
from store.split import copy, splitter
from store.split.copy import Children, RangeCopy
from store.split.splitter import Cleanup, Splitter

Original = Callable[..., Any]


async def _final_pass_unfenced(
    _original: Original, _splitter: Splitter, copies: Sequence[RangeCopy], children: Children
) -> None:
    for range_copy in copies:
        await range_copy.run_pass(children.stage - 1, children)


async def _fence_without_copy(
    _original: Original, _splitter: Splitter, copies: Sequence[RangeCopy], children: Children
) -> None:
    for range_copy in copies:
        await range_copy.survey(children.stage)


async def _fence_first_parent(
    original: Original, owner: Splitter, copies: Sequence[RangeCopy], children: Children
) -> None:
    await original(owner, copies[:1], children)
    await _final_pass_unfenced(original, owner, copies[1:], children)


def _first_floor(original: Original, parents: Sequence[Shard], floors: Sequence[bytes]) -> Any:
    return original(parents[:1], floors[:1])


def _own_floors(original: Original, _parents: Sequence[Shard], floors: Sequence[bytes]) -> Any:
    return original([Shard(b"", b"")], floors)


def _purge_without_floor(original: Original, range_copy: RangeCopy, scanned: object) -> Any:
    floor = range_copy.floor
    remaining = original(range_copy, scanned)
    range_copy.floor = floor
    return remaining


def _purge_at_any_stage(original: Original, row: split_wire.ScannedName, below: int) -> Any:
    return original(row, below and wire.RETIRED_STAGE)


def _purge_unless_live(original: Original, row: split_wire.ScannedName, below: int) -> Any:
    flags = row.flags if row.flags & wire.LIVE else wire.TOMBSTONE
    return original(msgspec.structs.replace(row, flags=flags), below)


def _first_position(original: Original, shard_map: Sequence[Shard], ids: Sequence[bytes]) -> Any:
    return original(shard_map, ids[:1])


def _any_replica(_original: Original, _replicas: Replicas) -> Majority:
    return Majority(1, ((0,),))


def _without_vanished(
    original: Original, scanned: Mapping[bytes, object], copied: Mapping[bytes, bytes]
) -> list[bytes]:
    return [name for name in original(scanned, copied) if name in scanned]


def _without_lineage(original: Original, *arguments: Any) -> split_wire.Record:
    record: split_wire.Record = original(*arguments)
    state, body = record.state, record.body
    start, end = state.summary_bytes, state.summary_bytes + state.meta_bytes
    bare = msgspec.structs.replace(envelope.decode_envelope(body[start:end]), lineage=())
    meta = envelope.encode_envelope(bare)
    body = body[:start] + meta + body[end:]
    state = msgspec.structs.replace(state, digest=wire.digest_of(body), meta_bytes=len(meta))
    return split_wire.Record(state, body)


def _without_floor(
    original: Original,
    record: ContainerRecord,
    split: Split,
    bounds: Sequence[bytes],
    floors: Sequence[bytes],
) -> Any:
    return original(record, split, bounds, [b""] * len(floors))


def _has_parent(_original: Original, record: ContainerRecord, split: Split) -> bool:
    return any(shard.range_id == split.parent for shard in shards.shards_of(record))


async def _read_without_cancelling(
    _original: Original, owner: Splitter, cleanup: Cleanup
) -> ContainerRecord | None:
    try:
        return (await owner._containers.read(cleanup.account, cleanup.container)).record
    except NotFound:
        return None


def _fence_first_shard(
    original: Original, containers: Containers, range_ids: Sequence[bytes], stage: int
) -> Any:
    return original(containers, range_ids[:1], stage)


def _with_first_shard(original: Original, *arguments: Any) -> Any:
    *leading, handle = arguments
    record = msgspec.structs.replace(handle.record, shards=handle.record.shards[:1])
    return original(*leading, handle._replace(record=record))


PATCHES: Patches = {
    "split-unfenced": [Patch(Splitter, "_copy_fenced", _final_pass_unfenced)],
    "split-no-final-copy": [Patch(Splitter, "_copy_fenced", _fence_without_copy)],
    "split-from-one-replica": [Patch(copy, "_source_quorum", _any_replica)],
    "split-keeps-vanished": [Patch(copy, "_changed_names", _without_vanished)],
    "split-no-lineage": [Patch(copy, "_for_child", _without_lineage)],
    "split-no-floor": [Patch(shards, "with_children", _without_floor)],
    "split-ballot-order": [Patch(envelope, "request_order", lambda _, request_id: request_id)],
    "split-ignores-cancel": [Patch(shards, "is_pending", _has_parent)],
    "split-ignores-sweep": [Patch(copy, "_basis_of", returning(wire.NOTHING_NEW))],
    "split-retired-early": [Patch(Splitter, "_cancel_if_pending", _read_without_cancelling)],
    "split-expires-copies": [
        Patch(object_records, "_shard_register", lambda _, _handle, reported: reported)
    ],
    "shards-unfenced": [
        Patch(Containers, "_fence_all", _fence_first_shard),
        # These steps of a deletion also fence the shards that they read.
        Patch(Containers, "_has_objects_behind_fence", _with_first_shard),
        Patch(ChangeRecorder, "forward_all", _with_first_shard),
    ],
    "merge-fences-one-parent": [Patch(Splitter, "_copy_fenced", _fence_first_parent)],
    "merge-not-adjacent": [Patch(shards, "position_of", _first_position)],
    "merge-one-floor": [Patch(shards, "_highest_floor", _first_floor)],
    "merge-forgets-inherited-floor": [Patch(shards, "_highest_floor", _own_floors)],
    "merge-purges-without-floor": [Patch(RangeCopy, "_without_purged", _purge_without_floor)],
    "merge-purges-markers": [Patch(copy, "_may_purge", _purge_unless_live)],
    "merge-purges-new-tombstones": [Patch(copy, "_may_purge", _purge_at_any_stage)],
    "merge-shares-stage": [Patch(splitter, "_merge_stage", lambda _, record: record.stage)],
    "merge-unsettled": [Patch(Splitter, "_let_writes_settle", skip)],
    "listing-skips-fenced": [Patch(ranges, "_unfenced", lambda _, rows, _stage: rows)],
}
