"""Mutants of the split protocol. `sim.mutants` describes them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from core.errors import NotFound
from objectd import split_wire, wire
from sim.injection import Patch, Patches, returning
from store import envelope, object_records, shards
from store.cluster import Replicas
from store.containers import Containers
from store.majority import Majority
from store.record import ContainerRecord, Split
from store.split import copy
from store.split.copy import Children, RangeCopy
from store.split.splitter import Cleanup, Splitter

Original = Callable[..., Any]


async def _final_pass_unfenced(
    _original: Original, _splitter: Splitter, range_copy: RangeCopy, children: Children
) -> None:
    await range_copy.run_pass(children.stage - 1, children)


async def _fence_without_copy(
    _original: Original, _splitter: Splitter, range_copy: RangeCopy, children: Children
) -> None:
    await range_copy.survey(children.stage)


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
    original: Original, record: ContainerRecord, split: Split, bounds: Sequence[bytes], _: bytes
) -> Any:
    return original(record, split, bounds, b"")


def _has_parent(_original: Original, record: ContainerRecord, split: Split) -> bool:
    return any(shard.range_id == split.parent for shard in shards.shards_of(record))


async def _read_without_cancelling(
    _original: Original, splitter: Splitter, cleanup: Cleanup
) -> ContainerRecord | None:
    try:
        return (await splitter._containers.read(cleanup.account, cleanup.container)).record
    except NotFound:
        return None


def _fence_first_shard(
    original: Original, containers: Containers, range_ids: Sequence[bytes], stage: int
) -> Any:
    return original(containers, range_ids[:1], stage)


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
    "shards-unfenced": [Patch(Containers, "_fence_all", _fence_first_shard)],
}
